# shellcheck shell=bash
# The build environment: one cache outside the clone, and one build configuration for all tests and the testbed.

CACHE=${PLIANT_CACHE:-$HOME/.cache/pliantdb}
ROOT=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd -P)

# COMMAND:PACKAGE pairs for tools that a Debian 12 with git, Rust, Go and a C compiler may lack. libclang has no
# command, so it is detected by its file.
BUILD_TOOLS=(c++:g++ make:make ccache:ccache /usr/lib/llvm-14/lib/libclang.so:libclang-dev curl:curl jq:jq)

# Clones share the target directory, one at a time (see target.sh). To work in two clones at once, give each its own
# CARGO_TARGET_DIR.
export CARGO_TARGET_DIR=${CARGO_TARGET_DIR:-$CACHE/target}
export CCACHE_DIR=$CACHE/ccache CCACHE_MAXSIZE=5G
export CC="ccache cc" CXX="ccache c++"

# shellcheck source=conda.sh
. "$ROOT/e2e/lib/conda.sh"
# shellcheck source=rocksdb.sh
. "$ROOT/e2e/lib/rocksdb.sh"
# shellcheck source=target.sh
. "$ROOT/e2e/lib/target.sh"

# Cargo resolves features from the selected packages, so any other selection recompiles dependencies.
WORKSPACE=(--manifest-path "$CLONE_LINK/Cargo.toml" --locked --workspace
    --features "e2e/helm,e2e/testbed,pliantdb-server/functions,pliantdb-server/test-hooks")

# The directory that holds the kubectl plugin.
PLUGINS=$CACHE/bin

need_rust() {
    command -v cargo >/dev/null || fail "Rust is missing: install Rust $(rust_version) or newer (https://rustup.rs)"
    local installed
    installed=$(rustc --version | cut -d' ' -f2)
    [[ $(printf '%s\n' "$(rust_version)" "$installed" | sort -V | head -1) == "$(rust_version)" ]] ||
        fail "Rust $(rust_version) or newer is required, but found $installed: run rustup update"
    use_prebuilt_rocksdb
    claim_target
}

rust_version() { sed -n 's/^rust-version = "\(.*\)"/\1/p' "$ROOT/Cargo.toml"; }

pliant_version() { sed -n '/^\[workspace.package\]/,/^\[/s/^version = "\(.*\)"/\1/p' "$ROOT/Cargo.toml"; }

# run_cargo ARGUMENT...: runs cargo in the clone, then records the sources so that another clone can reuse the result.
run_cargo() {
    local status=0
    need_target
    (cd "$ROOT" && cargo "$@") || status=$?
    need_target
    record_sources
    return "$status"
}

# A script empties this to show cargo's progress.
BUILD_VERBOSITY=(--quiet)

# build_dev TARGET_OPTION...: builds targets, such as `--bin pliant-node`, exactly as the tests build them.
build_dev() {
    # Cargo includes the features of dev-dependencies only if a test target is selected; `fails` is a small one.
    run_cargo build "${BUILD_VERBOSITY[@]}" "${WORKSPACE[@]}" --test fails "$@" || fail "the build failed: see the messages above"
}

# build_release CARGO_OPTION...: the optimized build for published images and benchmarks.
build_release() {
    (use_bundled_rocksdb && run_cargo build "${BUILD_VERBOSITY[@]}" --release --locked "$@") ||
        fail "the build failed: see the messages above"
}

# Builds the node on its own, so that its dependencies have the same features as with `cargo install`.
build_release_node() { build_release -p pliantdb-server --features functions; }

build_release_operator() { build_release -p pliant-operator -p pliant-kubectl; }

# Builds the node and the benchmark runner, unless NODES_NODE and NODES_BENCHMARKS name prebuilt ones.
need_benchmark_programs() {
    [[ -z ${NODES_NODE:-} || -z ${NODES_BENCHMARKS:-} ]] || return 0
    need_packages "${BUILD_TOOLS[@]}"
    need_rust
    log "building the node and the benchmarks"
    [[ -n ${NODES_NODE:-} ]] || build_release_node
    [[ -n ${NODES_BENCHMARKS:-} ]] || build_release -p benchmarks
}

# need_cargo_tool NAME VERSION: puts a tool from crates.io on PATH. Installs conda-forge's build if possible, else compiles it.
need_cargo_tool() {
    local directory=$CACHE/tools/$1-$2
    if [[ ! -x $directory/bin/$1 ]]; then
        log "installing $1 $2"
        if ! conda_install "$directory" "$1=$2"; then
            # An unoptimized build takes a third of the time and is fast enough. Some tools optimize their dependencies.
            (cd / && CARGO_TARGET_DIR=$directory/build cargo install --quiet --locked --debug --root "$directory" \
                --config 'profile.dev.package."*".opt-level=0' --config profile.dev.debug=false "$1@$2") ||
                fail "could not install $1 $2: see the messages above"
            rm -rf "$directory/build"
        fi
    fi
    # Link only the tool: a conda environment also contains programs that would hide the system's.
    mkdir -p "$directory/path"
    ln -sf "../bin/$1" "$directory/path/$1"
    PATH=$directory/path:$PATH
}

# need_rust_target TRIPLE
need_rust_target() { [[ -d $(rustc --print sysroot)/lib/rustlib/$1 ]] || rustup target add "$1"; }

# for_functions COMMAND OPTION...: runs cargo on each function's package, with the target directory that the tests use.
FUNCTIONS=(examples/function database-node/server/tests/function)
for_functions() {
    local package
    need_rust_target wasm32-wasip2
    for package in "${FUNCTIONS[@]}"; do
        (cd "$ROOT/$package" && RUSTFLAGS='' CARGO_TARGET_DIR=$CARGO_TARGET_DIR/tmp/functions \
            cargo "$1" --quiet --release --locked --target wasm32-wasip2 "${@:2}") || return
    done
}

need_nextest() { need_cargo_tool cargo-nextest 0.9.132; }

# need_conda DIRECTORY PROGRAM: installs the package that DIRECTORY names, as NAME-VERSION, unless PROGRAM exists.
need_conda() {
    local package=${1##*/}
    [[ ! -x $1/bin/$2 ]] || return 0
    log "installing $package from conda-forge"
    conda_install "$1" "${package%-*}=${package##*-}" || fail "could not install $package: it needs micromamba on PATH"
}

# Installs the MongoDB server that the benchmarks compare with, and sets MONGOD to its path.
need_mongodb() {
    local directory=$CACHE/tools/mongodb-8.3.7
    need_conda "$directory" mongod
    MONGOD=$directory/bin/mongod
}

# Installs mongoimport, mongodump and mongorestore, and sets MONGO_TOOLS to their directory.
need_mongo_tools() {
    local directory=$CACHE/tools/mongo-tools-100.13.0
    need_conda "$directory" mongoimport
    MONGO_TOOLS=$directory/bin
}

need_go() { command -v go >/dev/null || fail "Go is missing: install Go 1.26 or newer (https://go.dev/dl)"; }

# build_go_peers PROGRAM...: builds programs of bench/peers/go into GO_PROGRAMS.
GO_PROGRAMS=$CARGO_TARGET_DIR/peers/go
build_go_peers() {
    need_go
    go -C "$ROOT/bench/peers/go" build -buildvcs=false -trimpath -o "$GO_PROGRAMS/" "${@/#/./}" ||
        fail "could not build $*: see the messages above"
}

# Puts Debian's promtool on PATH; conda-forge has none. The package is only unpacked, because installing it starts a server.
need_promtool() {
    local directory=$CACHE/tools/promtool
    if [[ ! -x $directory/promtool ]]; then
        log "unpacking promtool from Debian's package prometheus"
        rm -rf "$directory"
        mkdir -p "$directory"
        (cd "$directory" && { apt-get download prometheus || { apt-get update && apt-get download prometheus; }; } &&
            dpkg-deb --extract prometheus_*.deb package && mv package/usr/bin/promtool . && rm -r package prometheus_*.deb) \
            >"$directory/log" 2>&1 || fail "could not unpack promtool: see $directory/log"
    fi
    PATH=$directory:$PATH
}

# Installs conda-forge's Prometheus for the monitoring test. Debian's build lacks Kubernetes service discovery.
need_prometheus() {
    local directory=$CACHE/tools/prometheus-2.34.0
    need_packages /usr/bin/yq:yq
    need_conda "$directory" prometheus
    export PLIANT_E2E_PROMETHEUS=$directory/bin/prometheus
}

# Builds the linearizability checker and the network emulator of the chaos tests.
build_checker() {
    need_go
    export PLIANT_CHAOS_CHECKER=$CARGO_TARGET_DIR/chaos/checker
    mkdir -p "$CARGO_TARGET_DIR/chaos"
    (cd "$ROOT/e2e/chaos-runner/go" && go build -buildvcs=false -trimpath -o "$CARGO_TARGET_DIR/chaos/" ./...) ||
        fail "could not build the checker: see the messages above"
}
