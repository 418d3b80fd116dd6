# shellcheck shell=bash
# A node: one machine with containerd, kubelet and kube-proxy.

node_start() { # N
    node_files "$1"
    machine_start "node$1"
    node_connect "$1"
    touch "$STATE/node$1/online"
}

node_files() { # N
    local n=$1 name=node$1 kube
    local dir=$STATE/$name labels=topology.kubernetes.io/region=testbed,topology.kubernetes.io/zone=z$n
    [[ ! -e $STATE/no-zones ]] || labels=
    kube=$(kube_directory)
    mkdir -p "$dir/disk"
    certificate "$name" "system:node:$name" system:nodes "IP:$(node_ip "$n"),DNS:$name"
    kubeconfig "$name" >"$dir/kubelet.kubeconfig"
    kubeconfig proxy >"$dir/proxy.kubeconfig"
    echo "nameserver $CONTROL_IP" >"$dir/resolv.conf"
    node_containerd "$n" "$dir"
    node_kubelet "$name" "$dir" | write_file "$dir/kubelet.yaml"

    service "$name" containerd containerd --config "$dir/containerd.toml"
    BEFORE="$(printf '%q ' bash "$HERE/lib/import-images.sh" "$STATE/images" "$dir/disk/imported")" \
        service "$name" kubelet "$kube/kubelet" --config "$dir/kubelet.yaml" --kubeconfig "$dir/kubelet.kubeconfig" \
        --hostname-override "$name" --node-ip "$(node_ip "$n")" ${labels:+--node-labels "$labels"}
    # The conntrack table belongs to the host, so kube-proxy must not resize it.
    service "$name" kube-proxy "$kube/kube-proxy" --kubeconfig "$dir/proxy.kubeconfig" --hostname-override "$name" \
        --cluster-cidr "$POD_NET" --conntrack-max-per-core 0 \
        --healthz-bind-address 127.0.0.1:10256 --metrics-bind-address 127.0.0.1:10249
}

node_containerd() { # N DIR
    write_file "$2/cni/10-pods.conflist" <<EOT
{
  "cniVersion": "1.0.0",
  "name": "pods",
  "plugins": [
    {
      "type": "bridge", "bridge": "cni0", "isGateway": true, "ipMasq": false, "hairpinMode": true,
      "ipam": {
        "type": "host-local", "dataDir": "/run/cni-addresses",
        "ranges": [[{"subnet": "$(node_pods "$1")"}]], "routes": [{"dst": "0.0.0.0/0"}]
      }
    },
    {"type": "portmap", "capabilities": {"portMappings": true}}
  ]
}
EOT
    # restrict_oom_score_adj: required for sandboxes to start without CAP_SYS_RESOURCE.
    write_file "$2/containerd.toml" <<EOT
version = 2
root = "/var/lib/containerd"
state = "/run/containerd"
[grpc]
address = "/run/containerd/containerd.sock"
[plugins."io.containerd.internal.v1.opt"]
path = "/var/lib/containerd/opt"
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "pliantdb.invalid/pause:1"
restrict_oom_score_adj = true
[plugins."io.containerd.grpc.v1.cri".cni]
bin_dir = "/usr/lib/cni"
conf_dir = "$2/cni"
[plugins."io.containerd.grpc.v1.cri".containerd.runtimes.runc]
runtime_type = "io.containerd.runc.v2"
[plugins."io.containerd.grpc.v1.cri".containerd.runtimes.runc.options]
SystemdCgroup = false
EOT
}

node_kubelet() { # NAME DIR
    cat <<EOT
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
authentication: {x509: {clientCAFile: "$STATE/pki/ca.crt"}, webhook: {enabled: true}, anonymous: {enabled: false}}
authorization: {mode: Webhook}
tlsCertFile: $STATE/pki/$1.crt
tlsPrivateKeyFile: $STATE/pki/$1.key
containerRuntimeEndpoint: unix:///run/containerd/containerd.sock
clusterDNS: [$CONTROL_IP]
clusterDomain: cluster.local
resolvConf: $2/resolv.conf
# Use a dedicated cgroup root without systemd, and allow cgroup v1.
cgroupDriver: cgroupfs
cgroupRoot: /$CGROUP/$1
failCgroupV1: false
enforceNodeAllocatable: []
failSwapOn: false
# All nodes share one disk, so disable eviction: one node's usage must not evict another's pods.
evictionHard: {"memory.available": "0%", "nodefs.available": "0%", "nodefs.inodesFree": "0%", "imagefs.available": "0%", "imagefs.inodesFree": "0%"}
imageGCHighThresholdPercent: 100
volumePluginDir: /var/lib/kubelet/volume-plugins
# Propagate Secret and ConfigMap changes quickly. The default takes up to 90 seconds.
syncFrequency: 10s
# Restart crashed containers within seconds. The default backoff reaches five minutes.
crashLoopBackOff: {maxContainerRestartPeriod: 5s}
# Detect node failures quickly.
nodeStatusUpdateFrequency: 2s
nodeLeaseDurationSeconds: 8
EOT
    ! uses_prebuilt || echo "featureGates: {$PREBUILT_KUBELET_GATES}"
}

node_ready() { # N: the node is Ready and has no taints
    [[ $(kubectl get node "node$1" -o 'jsonpath={.status.conditions[?(@.type=="Ready")].status}{.spec.taints}') == True ]]
}

node_proxies_service() { # N SERVICE_ADDRESS
    # Until kube-proxy sees an endpoint, the Service has only a reject rule, which is in another table.
    [[ $(on_network "node$1" iptables-save -t nat) == *" $2/32 "* ]]
}

node_command() { # stop|start|cut|heal N, or: exec N COMMAND...
    local action=${1:-} n=${2:-}
    if [[ ! $n =~ ^[0-9]{1,2}$ ]] || ((n < 1 || n > NODES)); then
        fail "node: invalid node number '$n': use a number from 1 to $NODES"
    fi
    if [[ $action == start ]]; then
        ! machine_alive "node$n" || fail "node$n is already running"
        node_start "$n"
        route_services
        wait_for 60 "node$n to become Ready" "$STATE/logs/node$n-kubelet.log" node_ready "$n"
        log "node$n is Ready"
        return
    fi
    machine_alive "node$n" || fail "node$n is powered off; 'testbed --name $NAME node start $n' starts it"
    case $action in
    stop)
        machine_kill "node$n"
        wait_for 10 "node$n's network link to disappear" /dev/null node_disconnected "$n"
        route_services
        log "node$n is powered off; Kubernetes detects it within 25 s"
        ;;
    cut)
        on_network control ip link set "node$n" down
        route_services
        log "node$n is disconnected; Kubernetes detects it within 25 s"
        ;;
    heal)
        on_network control ip link set "node$n" up
        route_services
        # Until the node is Ready, new pods are scheduled elsewhere, which can leave two pods of a cluster on one node
        # permanently.
        wait_for 60 "node$n to become Ready" "$STATE/logs/node$n-kubelet.log" node_ready "$n"
        log "node$n is connected again"
        ;;
    exec) on_machine "node$n" "${@:3}" || exit ;;
    *) fail "node: unknown action '$action': use stop, start, cut, heal or exec" ;;
    esac
}

node_disconnected() { ! node_connected "$1"; } # N
