# shellcheck shell=bash
# The up, settle, down and status commands.

kubectl() { KUBECONFIG=$KUBECONFIG "$(kube_directory)/kubectl" --request-timeout=10s "$@"; }

testbed_up() { # [--nodes N] [--no-zones]
    local requested='' no_zones='' n
    while (($#)); do
        case $1 in
        --nodes) requested=${2:?--nodes needs a number} && shift 2 ;;
        --nodes=*) requested=${1#*=} && shift ;;
        --no-zones) no_zones=yes && shift ;;
        *) fail "up: unknown argument $1" ;;
        esac
    done
    [[ $requested =~ ^([0-9]|1[0-5])?$ ]] || fail "up: --nodes takes a number from 0 to $MAX_NODES"
    need_host
    load_identity || true # validates the name
    build_all
    lock_testbed
    allocate_index
    ! uses_prebuilt || write_file "$STATE/prebuilt" </dev/null
    if [[ -n $no_zones && ! -e $STATE/no-zones ]]; then
        [[ ! -f $STATE/nodes ]] || fail "up: --no-zones needs a new testbed: run 'testbed --name $NAME down' first"
        write_file "$STATE/no-zones" </dev/null
    fi
    [[ -n $requested || -f $STATE/nodes ]] || requested=3
    if [[ -n $requested ]] && ((NODES > requested)); then log "the testbed already has $NODES nodes; keeping all of them"; fi
    if [[ ! -f $STATE/nodes ]] || ((requested > NODES)); then NODES=$requested && echo "$NODES" | write_file "$STATE/nodes"; fi

    unreachable_routes replace
    pki_create
    local archive
    for archive in "${IMAGES[@]}"; do image_store "$archive"; done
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
            log "starting node$n"
            machine_kill "node$n"
            node_start "$n"
        fi
    done
    route_services
    wait_for 30 "DNS to be ready" "$STATE/logs/control-coredns.log" dns_ready
    for ((n = 1; n <= NODES; n++)); do
        wait_for 90 "node$n to become Ready" "$STATE/logs/node$n-kubelet.log" node_ready "$n"
    done
    log "testbed $NAME is up: $NODES nodes, KUBECONFIG=$KUBECONFIG"
}

# Watchers of the API server back off after each failure. After several API server kills, a new Service can take 40
# seconds to reach some nodes. Namespaces, Services and EndpointSlices have separate watches, so create one of each.
testbed_settle() {
    local name=settle-$$ address n
    wait_for 90 "the API server to be ready" "$STATE/logs/control-kube-apiserver.log" api_ready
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
    wait_for 90 "DNS to resolve a new Service" "$STATE/logs/control-coredns.log" dns_resolves "one.probe.$name.svc.cluster.local"
    for ((n = 1; n <= NODES; n++)); do
        ! node_reachable "$n" ||
            wait_for 90 "node$n to proxy a new Service" "$STATE/logs/node$n-kube-proxy.log" node_proxies_service "$n" "$address"
    done
    kubectl delete namespace "$name" --wait=false >/dev/null
}

testbed_down() {
    need_root down
    load_identity || { log "testbed $NAME does not exist" && return; }
    lock_testbed
    log "stopping testbed $NAME"
    local dir mount
    for dir in "$STATE"/node* "$STATE/control"; do
        [[ ! -d $dir ]] || machine_kill "$(basename "$dir")"
    done
    cgroup_remove
    # The veth pair and its routes normally disappear with the peer's namespace.
    ! ip link show "$LINK" >/dev/null 2>&1 || ip link del "$LINK" 2>/dev/null || true
    unreachable_routes del 2>/dev/null || true
    # No mounts should remain, because they were all in namespaces that no longer exist.
    while read -r mount; do
        umount -l "$mount" || fail "cannot unmount $mount"
    done < <(awk -v state="$STATE/" 'index($5, state) == 1 { print $5 }' /proc/self/mountinfo | sort -r)
    losetup --noheadings --raw --output NAME,BACK-FILE | awk -v state="$STATE/" 'index($2, state) == 1 { print $1 }' |
        xargs --no-run-if-empty losetup --detach
    rm -rf --one-file-system "$STATE"
    log "deleted testbed $NAME"
}

testbed_status() {
    load_identity || { echo "testbed $NAME does not exist"; return 1; }
    local n log
    printf 'testbed     %s (number %s)\n' "$NAME" "$INDEX"
    printf 'kubeconfig  %s\n' "$KUBECONFIG"
    printf 'API server  https://%s:6443, DNS %s, this host %s on %s\n' "$CONTROL_IP" "$CONTROL_IP" "$HOST_IP" "$LINK"
    printf 'pods        %s, reached directly\n' "$POD_NET"
    printf 'Services    %s, reached %s\n' "$SERVICE_NET" "$(service_route | awk '{print $2, $3; f=1} END {if (!f) print "by no route: no node is reachable"}')"
    printf 'logs        %s/logs\n' "$STATE"
    printf 'audit log   %s/audit.log\n' "$STATE"
    printf '%-11s %s\n' control "$(machine_alive control && echo "running, process $(machine_pid control)" || echo stopped)"
    for ((n = 1; n <= NODES; n++)); do
        printf '%-11s %s, %s\n' "node$n" "$(node_ip "$n")" "$(
            if ! machine_alive "node$n"; then
                echo "powered off"
            elif [[ $(id -u) != 0 ]]; then
                echo "running"
            elif ! node_reachable "$n"; then
                echo "disconnected"
            else
                echo "running, process $(machine_pid "node$n")"
            fi
        )"
    done
    ! machine_alive control || ((!NODES)) || kubectl get nodes || true
    for log in "$STATE"/logs/*-*.log; do # report services that have restarted
        n=$(grep -c '^=== .* restarting' "$log" 2>/dev/null) || continue
        printf 'restarted   %s times: %s\n' "$n" "$log"
    done
}
