# shellcheck shell=bash
# The whole testbed: up, down, status.

kubectl() { KUBECONFIG=$KUBECONFIG "$(dirname "$(program kube kube)")/kubectl" --request-timeout=10s "$@"; }

bed_up() { # [--nodes N] [--no-zones]
    local wanted='' no_zones='' n
    while (($#)); do
        case $1 in
        --nodes) wanted=${2:?--nodes needs a number} && shift 2 ;;
        --nodes=*) wanted=${1#*=} && shift ;;
        --no-zones) no_zones=yes && shift ;;
        *) fail "up: unknown argument $1" ;;
        esac
    done
    [[ $wanted =~ ^([0-9]|1[0-5])?$ ]] || fail "up: --nodes takes a number from 0 to $MAX_NODES"
    need_root up
    need_packages "${TESTBED_TOOLS[@]}"
    need_kernel
    build_all
    identity || true # checks the name
    lock_testbed
    allocate_index
    if [[ -n $no_zones && ! -e $STATE/no-zones ]]; then
        [[ ! -f $STATE/nodes ]] || fail "up: --no-zones needs a new testbed: run 'testbed --name $NAME down' first"
        write_file "$STATE/no-zones" </dev/null
    fi
    [[ -n $wanted || -f $STATE/nodes ]] || wanted=3
    if [[ -n $wanted ]] && ((NODES > wanted)); then say "it has $NODES nodes already and keeps them"; fi
    if [[ ! -f $STATE/nodes ]] || ((wanted > NODES)); then NODES=$wanted && echo "$NODES" | write_file "$STATE/nodes"; fi

    dead_ends replace
    pki_create
    local archive
    for archive in "${IMAGES[@]}"; do image_remember "$archive"; done
    if ! machine_alive control || [[ ! -e $STATE/control/online ]]; then
        machine_kill control
        control_start
    fi
    control_ready
    for ((n = 1; n <= NODES; n++)); do
        if machine_alive "node$n" && [[ -e $STATE/node$n/online ]]; then
            on_network control ip link set "node$n" up
            images_import "$n"
        else
            say "starting node$n"
            machine_kill "node$n"
            node_start "$n"
        fi
    done
    route_services
    wait_for 30 "start of DNS" "$STATE/logs/control-coredns.log" dns_ready
    for ((n = 1; n <= NODES; n++)); do
        wait_for 90 "node$n becoming Ready" "$STATE/logs/node$n-kubelet.log" node_ready "$n"
    done
    say "testbed $NAME is up: $NODES nodes, KUBECONFIG=$KUBECONFIG"
}

# What follows the API server waits for longer after each failure: when that was killed several times, a Service that is made
# then is known to some nodes 40 seconds later. Namespaces, Services and their endpoints are each followed by themselves, so
# one of each is made.
bed_settle() {
    local name=settle-$$ address n
    wait_for 90 "answer of the API server" "$STATE/logs/control-kube-apiserver.log" api_ready
    kubectl create namespace "$name" >/dev/null
    kubectl -n "$name" create --validate=false -f - >/dev/null <<EOF
apiVersion: v1
kind: Service
metadata: {name: probe}
spec: {ports: [{port: 80}]}
---
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata: {name: probe, labels: {kubernetes.io/service-name: probe}}
addressType: IPv4
ports: [{name: "", port: 80}]
endpoints: [{addresses: [$CONTROL_IP], hostname: one}]
EOF
    address=$(kubectl -n "$name" get service probe -o 'jsonpath={.spec.clusterIP}')
    wait_for 90 "DNS to know a new Service" "$STATE/logs/control-coredns.log" dns_knows "one.probe.$name.svc.cluster.local"
    for ((n = 1; n <= NODES; n++)); do
        ! node_reachable "$n" ||
            wait_for 90 "node$n to know a new Service" "$STATE/logs/node$n-kube-proxy.log" node_passes_on "$n" "$address"
    done
    kubectl delete namespace "$name" --wait=false >/dev/null
}

bed_down() {
    need_root down
    identity || { say "there is no testbed $NAME" && return; }
    lock_testbed
    say "ending testbed $NAME"
    local dir mount
    for dir in "$STATE"/node* "$STATE/control"; do
        [[ ! -d $dir ]] || machine_kill "$(basename "$dir")"
    done
    cgroup_remove
    # With the namespace of its other end the cable disappears, and the routes with it.
    ! ip link show "$LINK" >/dev/null 2>&1 || ip link del "$LINK" 2>/dev/null || true
    dead_ends del 2>/dev/null || true
    # None is expected here: all were made in namespaces that are gone.
    while read -r mount; do
        umount -l "$mount" || fail "cannot unmount $mount"
    done < <(awk -v state="$STATE/" 'index($5, state) == 1 { print $5 }' /proc/self/mountinfo | sort -r)
    rm -rf --one-file-system "$STATE"
    say "testbed $NAME is gone"
}

bed_status() {
    identity || { echo "there is no testbed $NAME"; return 1; }
    local n log
    printf 'testbed     %s (number %s)\n' "$NAME" "$INDEX"
    printf 'kubeconfig  %s\n' "$KUBECONFIG"
    printf 'API server  https://%s:6443, DNS %s, this host %s on %s\n' "$CONTROL_IP" "$CONTROL_IP" "$HOST_IP" "$LINK"
    printf 'pods        %s, reached directly\n' "$POD_NET"
    printf 'Services    %s, reached %s\n' "$SERVICE_NET" "$(service_route | awk '{print $2, $3; f=1} END {if (!f) print "not at all: no living node"}')"
    printf 'logs        %s/logs\n' "$STATE"
    printf 'audit log   %s/audit.log\n' "$STATE"
    printf '%-11s %s\n' control "$(machine_alive control && echo "running, process $(machine_pid control)" || echo stopped)"
    for ((n = 1; n <= NODES; n++)); do
        printf '%-11s %s, %s\n' "node$n" "$(node_ip "$n")" "$(
            if ! machine_alive "node$n"; then
                echo "switched off"
            elif [[ $(id -u) != 0 ]]; then
                echo "running"
            elif ! node_reachable "$n"; then
                echo "cut off"
            else
                echo "running, process $(machine_pid "node$n")"
            fi
        )"
    done
    ! machine_alive control || ((!NODES)) || kubectl get nodes || true
    for log in "$STATE"/logs/*-*.log; do # what is not as calm as it should be
        n=$(grep -c '^=== .* starts again' "$log" 2>/dev/null) || continue
        printf 'restarted   %s times: %s\n' "$n" "$log"
    done
}
