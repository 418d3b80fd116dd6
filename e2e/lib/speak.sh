# shellcheck shell=bash
# How the commands speak: what is running, and how long it has taken so far.

TESTBED=${PLIANT_TESTBED:-pliant}

say() { printf '[%4ds] %s\n' "$SECONDS" "$*" >&2; }

# A command that fails inside $(…) ends that too; bash would otherwise go on there.
shopt -s inherit_errexit

fail() {
    printf '%s: %s\n' "${0##*/}" "$*" >&2
    exit 1
}

# try_stage NAME COMMAND...: runs the command in a subshell that ends at the first failure, and sets STAGE_STATUS. Call it
# as a plain statement: bash ignores failures inside anything that stands before `||` or `&&`, or after `if`.
try_stage() {
    say "$1"
    shift
    set +e
    (
        set -e
        "$@"
    )
    STAGE_STATUS=$?
    set -e
}

# stage NAME COMMAND...: the same, but a failure ends the script.
stage() {
    try_stage "$@"
    ((STAGE_STATUS == 0)) || fail "$1 failed: see above"
}
