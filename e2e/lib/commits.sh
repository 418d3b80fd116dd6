# shellcheck shell=bash
# Builds other commits of this repository, for compatibility tests.

# The releases whose programs and data every later commit must support, oldest first: 0.1.0, 0.1.1 and 0.1.2.
RELEASES=(d71e3fe 5c9f81c1 9eda57e2)
# The only release whose nodes upgrade one at a time.
# shellcheck disable=SC2034
PREVIOUS_RELEASE=${RELEASES[-1]}

full_commit() {
    git -C "$ROOT" rev-parse --quiet --verify --short=12 "$1^{commit}" ||
        fail "commit $1 is not in this clone: check the name, or run git fetch --unshallow"
}

# cargo_in DIRECTORY ARGUMENT...: runs cargo on a copy of the sources. Its outputs are in DIRECTORY/target.
cargo_in() {
    local directory=$1
    shift
    # Dependencies have no debug information anyway. Turning it off for the workspace gives the copy's crates
    # different hashes from the clone's, so that neither overwrites the other.
    (cd "$directory" && CARGO_PROFILE_DEV_DEBUG=false CARGO_BUILD_BUILD_DIR=$CARGO_TARGET_DIR \
        CARGO_TARGET_DIR=$directory/target cargo "$@")
}

# cargo_at COMMIT DIRECTORY ARGUMENT...: runs cargo on the commit's sources. Its outputs are in DIRECTORY/target.
cargo_at() {
    local commit=$1 directory=$2
    shift 2
    rm -rf "$directory"
    mkdir -p "$directory"
    git -C "$ROOT" archive "$commit" | tar --extract --touch --directory "$directory"
    # With the current profiles, the build reuses the dependencies that are already compiled.
    sed -i '/^\[profile\./,$d' "$directory/Cargo.toml"
    sed -n '/^\[profile\./,$p' "$ROOT/Cargo.toml" >>"$directory/Cargo.toml"
    cargo_in "$directory" "$@" || fail "could not build commit $commit: see the messages above"
}

# programs_at COMMIT: prints a directory that has the commit's pliant-node and shop_node. Builds them once.
programs_at() {
    local commit directory
    commit=$(full_commit "$1")
    directory=$CACHE/commits/$commit
    if [[ ! -x $directory/pliant-node ]]; then
        log "building the node of $commit"
        cargo_at "$commit" "$directory/sources" build --quiet --locked --workspace --test fails --bin pliant-node --examples
        # Early commits have no such example.
        [[ ! -e $directory/sources/target/debug/examples/shop_node ]] ||
            cp "$directory/sources/target/debug/examples/shop_node" "$directory/"
        cp "$directory/sources/target/debug/pliant-node" "$directory/pliant-node.part"
        mv "$directory/pliant-node.part" "$directory/pliant-node"
        rm -rf "$directory/sources"
    fi
    echo "$directory"
}
