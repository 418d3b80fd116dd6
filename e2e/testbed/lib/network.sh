# shellcheck shell=bash
# The testbed network. A bridge in the control plane's namespace acts as the switch. The host (interface pliantI) and
# every node connect to it with a veth pair. No traffic is forwarded or translated to the outside, and no host setting
# changes.

# Adds low-priority unreachable routes, so that traffic to a stopped machine fails immediately instead of leaving the
# host.
unreachable_routes() { # replace|del
    local net
    for net in "$MACHINE_NET" "$POD_NET" "$SERVICE_NET"; do
        ip route "$1" unreachable "$net" metric 9999
    done
}

# MAC addresses are stable across restarts; otherwise peers would use a stale ARP entry for 30 seconds. The bridge needs
# one too, or it borrows a port's address and changes it when that port is removed.
mac_address() { printf '02:00:c6:12:%02x:%02x' "$INDEX" "$1"; } # LAST_BYTE

switch_connect() {
    local pid
    pid=$(machine_pid control)
    on_network control ip link add br0 address "$(mac_address 2)" type bridge
    on_network control ip addr add "$CONTROL_IP/24" dev br0
    on_network control ip link set br0 up
    # The control plane's iptables rules must not filter bridged traffic.
    on_network control sysctl -qw net.bridge.bridge-nf-call-iptables=0
    ip link add "$LINK" type veth peer name host netns "$pid"
    ip link set "$LINK" alias "PliantDB testbed $NAME"
    on_network control ip link set host master br0 up
    ip addr add "$HOST_IP/24" dev "$LINK"
    ip link set "$LINK" up
}

node_connected() { on_network control ip link show "node$1"; } >/dev/null 2>&1 # N

node_connect() { # N
    local n=$1 other pid
    pid=$(machine_pid "node$n")
    on_network control ip link add "node$n" type veth peer name eth0 address "$(mac_address $((10 + n)))" netns "$pid"
    on_network control ip link set "node$n" master br0 up
    on_network "node$n" ip addr add "$(node_ip "$n")/24" dev eth0
    on_network "node$n" ip link set eth0 up
    on_network "node$n" sysctl -qw net.ipv4.ip_forward=1 net.bridge.bridge-nf-call-iptables=1
    # Nodes have no default route, but Service addresses need a route before they can be translated.
    on_network "node$n" ip route replace "$SERVICE_NET" dev eth0
    for ((other = 1; other <= MAX_NODES; other++)); do
        ((other == n)) ||
            on_network "node$n" ip route replace "$(node_pods "$other")" via "$(node_ip "$other")"
    done
    ip route replace "$(node_pods "$n")" via "$(node_ip "$n")"
    on_network control ip route replace "$(node_pods "$n")" via "$(node_ip "$n")"
}

node_reachable() { # N: the node is running and its link is up
    machine_alive "node$1" && [[ $(on_network control ip link show "node$1" 2>/dev/null) == *[\<,]UP[,\>]* ]]
}

service_route() { ip route show exact "$SERVICE_NET" type unicast; }

# Routes Service addresses through the kube-proxy of one reachable node. Keeps the current node while it is reachable.
route_services() {
    local n current_route gateway=
    current_route=$(service_route)
    for ((n = NODES; n >= 1; n--)); do
        node_reachable "$n" || continue
        gateway=$(node_ip "$n")
        [[ $current_route != *" via $gateway "* ]] || return 0
    done
    if [[ -n $gateway ]]; then
        ip route replace "$SERVICE_NET" via "$gateway"
        on_network control ip route replace "$SERVICE_NET" via "$gateway"
    elif [[ -n $current_route ]]; then
        ip route del "$SERVICE_NET" dev "$LINK"
        on_network control ip route del "$SERVICE_NET"
    fi
}
