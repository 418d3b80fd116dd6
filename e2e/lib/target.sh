# shellcheck shell=bash
# Lets clones share one cargo target directory, so that a fresh clone compiles only the crates that differ.
#
# Cargo compares modification times and cannot tell two clones apart. By default, it would rebuild everything for a new
# clone and wrongly reuse artifacts for an older one. So each build records the hash and time of every source file, and
# the next clone gives its identical files the recorded times and its other files the current time.

# A symbolic link to the clone that owns the target directory. Cargo gets the manifest by this path, so that
# env!("CARGO_MANIFEST_DIR"), which cargo does not track and every fuzz target uses, stays valid in the next clone.
CLONE_LINK=$CARGO_TARGET_DIR/.clone

# Prints "HASH<tab>MTIME<tab>PATH" for each file of the clone.
list_sources() (
    cd "$ROOT" || exit
    local files
    mapfile -t files < <(find . \( -name .git -o -name target \) -prune -o -type f ! -name '*[\\[:cntrl:]]*' -print)
    # Hashes first: a file that changes in between then looks newer than it is, which only causes a rebuild.
    local hashes
    hashes=$(sha256sum "${files[@]}" | cut -d' ' -f1)
    paste <(echo "$hashes") <(stat --printf '%.9Y\t%n\n' "${files[@]}")
)

record_sources() {
    list_sources >"$CARGO_TARGET_DIR/.sources.$BASHPID"
    mv "$CARGO_TARGET_DIR/.sources.$BASHPID" "$CARGO_TARGET_DIR/.sources"
}

# Makes this clone the owner of the target directory.
claim_target() {
    local record=$CARGO_TARGET_DIR/.sources previous identity
    mkdir -p "$CARGO_TARGET_DIR"
    previous=$(readlink "$CLONE_LINK") || true
    # Distinguishes a new clone from a deleted one that had the same path.
    identity=$(stat --format '%i %.9W' "$ROOT")
    [[ $previous != "$ROOT" || $(cat "$CLONE_LINK-identity" 2>/dev/null) != "$identity" ]] || return 0
    [[ -f $record ]] || touch --date @0 "$record"
    invalidate_unrecorded_units "$record"
    [[ -z $previous || $previous == "$ROOT" ]] || invalidate_units_with_path "$previous"
    restore_times "$record"
    ln -sfn "$ROOT" "$CLONE_LINK"
    echo "$identity" >"$CLONE_LINK-identity"
}

# After another clone has claimed the directory, cargo builds and tests that clone's sources.
need_target() {
    [[ $(readlink "$CLONE_LINK") == "$ROOT" ]] ||
        fail "the clone $(readlink "$CLONE_LINK") took over $CARGO_TARGET_DIR during this run: run again when it has" \
            "finished, or give each clone its own CARGO_TARGET_DIR"
}

# Workspace crates that were compiled after the record, by a plain cargo command, come from unknown sources.
invalidate_unrecorded_units() { # RECORD
    local packages
    packages=$(cd "$ROOT" && cargo metadata --locked --no-deps --format-version 1 | jq -r '[.packages[].name] | join("|")')
    find "$CARGO_TARGET_DIR" -maxdepth 5 -regextype posix-extended \
        -regex ".*/\.fingerprint/($packages)-[0-9a-f]{16}/[^/]*" -newer "$1" -printf '%h\0' | xargs -0 rm -rf
}

# A cargo command that bypasses the link compiles the clone's own path into env!("CARGO_MANIFEST_DIR").
invalidate_units_with_path() { # CLONE
    local dep_info hash
    while read -r dep_info; do
        hash=${dep_info##*-}
        rm -rf "${dep_info%/*/*}"/.fingerprint/*-"${hash%.d}"
    done < <(find "$CARGO_TARGET_DIR" -maxdepth 4 -name '*-*.d' -exec grep -lF "env-dep:CARGO_MANIFEST_DIR=$1/" {} +)
}

restore_times() { # RECORD
    local -A recorded=()
    local hash mtime path time
    while IFS=$'\t' read -r hash mtime path; do recorded[$hash$path]=$mtime; done <"$1"
    while IFS=$'\t' read -r hash mtime path; do
        time=${recorded[$hash$path]:-}
        [[ $time == "$mtime" ]] || touch ${time:+--date "@$time"} "$ROOT/$path"
    done < <(list_sources)
}
