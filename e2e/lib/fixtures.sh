# shellcheck shell=bash
# Runs the nodes of an earlier commit, for the scripts that write compatibility fixtures.

# begin_fixture COMMIT PROGRAM NAME: sets NODE and ARCHIVE, and continues in an empty working directory. Runs the calling
# script again in namespaces, which keep the ports private and the host name out of the files, and kill every node when it exits.
begin_fixture() {
    ARCHIVE=$ROOT/database-node/server/tests/fixtures/$3.tar.gz
    [[ ! -e $ARCHIVE ]] || fail "$ARCHIVE exists, and a fixture never changes: to replace one that is not committed, delete it first"
    if [[ $$ != 1 ]]; then
        local programs
        [[ $(id -u) == 0 ]] || fail "this script creates namespaces: run it as root"
        need_packages "${BUILD_TOOLS[@]}" ip:iproute2 unshare:util-linux
        need_rust
        programs=$(programs_at "$1")
        NODE=$programs/$2 exec unshare --net --uts --pid --fork --kill-child "$0" "$1"
    fi
    ip link set lo up
    hostname fixture
    WORK=$(mktemp -d)
    trap 'rm -rf "$WORK"' EXIT
    cd "$WORK" || exit
    # A test credential, used only by the fixtures.
    printf 'the-token-of-the-compatibility-fixture' >token
    export PLIANT_TOKEN_FILE=token
}

write_archive() { # FILE...
    # RocksDB's info logs describe the machine and are not data.
    tar --create --gzip --file "$ARCHIVE" --sort=name --owner=0 --group=0 --numeric-owner --exclude='LOG' --exclude='LOG.old.*' \
        token "$@"
    log "wrote ${ARCHIVE#"$ROOT"/}; add the commit to tests/it/compatibility"
}

# start NUMBER DIRECTORY OPTION...: node 1 serves HTTP on port 16480 and its admin API on 16483.
declare -A PIDS
start() {
    local prefix=127.0.0.1:${1}648
    "$NODE" serve --listen "${prefix}0" --quic-listen "${prefix}1" --admin-listen "${prefix}3" --data "${@:2}" 2>>log &
    PIDS[$1]=$!
}

ready() {
    curl --silent --fail --output /dev/null --retry 30 --retry-delay 1 --retry-all-errors "127.0.0.1:${1}6483/readyz" ||
        fail "node $1 is not ready: $(tail -n 5 log)"
}

stop() { # SIGNAL
    kill -s "$1" "${PIDS[@]}"
    wait "${PIDS[@]}" 2>/dev/null || true
    PIDS=()
}

request() { # METHOD PORT/PATH [BODY]
    curl --silent --show-error --fail-with-body --oauth2-bearer "$(<token)" --request "$1" ${3:+--json "$3"} "127.0.0.1:$2"
}

write() { request "$1" "16480/v1/$2" "${3:-}" >>log || fail "$1 /v1/$2 failed: $(tail -n 5 log)"; }

member() { start "$1" "cluster/node-$1" --node-name "node-$1" --nodes-listen "127.83.0.$1:6482" "${@:2}"; }

await_cluster() { # JQ_CONDITION
    local attempt
    for ((attempt = 0; attempt < 300; attempt++)); do
        request GET 16483/admin/v1/cluster | jq -e ".supervised and .switch == null and .settled == .groups and $1" >/dev/null && return
        sleep 0.2
    done
    fail "the cluster did not reach $1: $(tail -n 5 log)"
}

split() { # DATABASE [AT]
    local shards=16483/admin/v1/cluster/databases/$1/shards
    await_cluster true
    request GET "$shards" &>/dev/null || return 0
    request POST "$shards/split" "{${2:+\"at\": $2}}" >>log || fail "could not split $1: $(tail -n 5 log)"
}

# From apply version 11: packed segments, and shards that divide a slot. Every split then repacks.
has_segments() { [[ $("$NODE" --help) == *' repack '* ]]; }

# Node 1 must be running.
grow_to_quorum() {
    local number
    for number in 2 3; do
        await_cluster true
        request POST 16483/admin/v1/cluster/join-tokens '{}' | jq -j .token >join-token
        member "$number" --join 127.83.0.1:6482 --join-token-file join-token && ready "$number"
    done
    request PUT 16483/admin/v1/cluster/mode '{"mode": "Quorum"}' >/dev/null
    await_cluster '.mode == "Quorum"'
}

# write_pages DATABASE: 4 MB that compress well. From apply version 11, each transaction is large enough for a log value file, and
# the collection for a repack with BulkStep.
write_pages() {
    local first
    write PUT "$1"
    for first in {0..448..64}; do
        jq -cn --argjson first "$first" '[range($first; $first + 64) |
            {insert: {collection: "pages", id: tostring, body: ("page \(.) " * 1000)}}]' >pages.json
        write POST "$1/_transaction" @pages.json
    done
}
