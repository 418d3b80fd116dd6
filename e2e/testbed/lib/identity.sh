# shellcheck shell=bash
# Each testbed name maps to an index, from which all interface names and addresses are derived.
#
# 198.18.0.0/15 is reserved for benchmarking (RFC 2544), so no real network uses it.
#   198.18.I.0/24            machines: .1 this host, .2 control plane, .10+N node N
#   198.18.(64+4*I).0/22     Services
#   198.19.(16*I).0/20       pods, a /24 per node

MAX_TESTBEDS=16

load_identity() {
    [[ $NAME =~ ^[a-z0-9]([a-z0-9-]{0,30}[a-z0-9])?$ ]] ||
        fail "invalid testbed name '$NAME': use 1 to 32 characters from a-z, 0-9 and '-', with no '-' at either end"
    STATE=$TESTBEDS/$NAME
    [[ -f $STATE/index ]] || return 1
    INDEX=$(<"$STATE/index")
    LINK=pliant$INDEX
    CGROUP=pliant-testbed-$INDEX
    MACHINE_NET=198.18.$INDEX.0/24
    HOST_IP=198.18.$INDEX.1
    CONTROL_IP=198.18.$INDEX.2
    SERVICE_NET=198.18.$((64 + 4 * INDEX)).0/22
    SERVICE_API=198.18.$((64 + 4 * INDEX)).1
    POD_NET=198.19.$((16 * INDEX)).0/20
    KUBECONFIG=$STATE/kubeconfig
    NODES=$(cat "$STATE/nodes" 2>/dev/null || echo 0)
}

need_testbed() { load_identity || fail "testbed $NAME does not exist: start it with 'testbed --name $NAME up'"; }

node_ip() { echo "198.18.$INDEX.$((10 + $1))"; }
node_pods() { echo "198.19.$((16 * INDEX + $1)).0/24"; }

# Serializes commands that change a testbed. The lock file is outside the state directory, which `down` deletes.
# Machines must not inherit descriptor 9.
lock_testbed() {
    mkdir -p "$TESTBEDS/.locks"
    exec 9>"$TESTBEDS/.locks/$NAME"
    flock -n 9 || { log "another command is using testbed $NAME: waiting for it" && flock 9; }
}

allocate_index() {
    load_identity && return
    mkdir -p "$TESTBEDS/.locks"
    exec 7>"$TESTBEDS/.locks/.indexes"
    flock 7
    local i used
    used=" $({ cat "$TESTBEDS"/*/index 2>/dev/null || true; } | tr '\n' ' ') "
    for ((i = 0; i < MAX_TESTBEDS; i++)); do
        [[ $used == *" $i "* ]] && continue
        # Skip an index in use by a testbed with another cache directory, or by a real network.
        ip link show "pliant$i" >/dev/null 2>&1 && continue
        [[ -z $(ip route show to root "198.18.$i.0/24") ]] || continue
        echo "$i" | write_file "$STATE/index"
        break
    done
    exec 7>&-
    load_identity || fail "all $MAX_TESTBEDS testbeds are in use (see $TESTBEDS): delete one with 'testbed --name NAME down'"
}
