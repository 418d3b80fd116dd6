# shellcheck shell=bash
# Host requirements: root, Debian packages, Go and kernel features.

# COMMAND:PACKAGE pairs for tools that Debian 12 may lack.
TESTBED_TOOLS=(
    containerd:containerd runc:runc /usr/lib/cni/bridge:containernetworking-plugins
    conntrack:conntrack iptables:iptables ip:iproute2 openssl:openssl jq:jq
    unshare:util-linux sysctl:procps modprobe:kmod mkfs.xfs:xfsprogs
    buildah:buildah mmdebstrap:mmdebstrap
)

need_root() {
    [[ $(id -u) == 0 ]] || fail "'$1' creates namespaces and cgroups: run it as root"
}

need_go() {
    command -v go >/dev/null || fail "Go is missing: install Go 1.26 or newer and put it in PATH"
    local installed
    installed=$(go env GOVERSION)
    [[ $(printf '%s\n' go1.26 "$installed" | sort -V | head -1) == go1.26 ]] ||
        fail "Go 1.26 or newer is required, but found $installed: upgrade it (https://go.dev/dl)"
}

need_host() {
    need_root up
    need_packages "${TESTBED_TOOLS[@]}"
    need_kernel
}

need_kernel() {
    # Ignore modprobe failures, because modules may be built in. The checks below are authoritative.
    modprobe -qa br_netfilter overlay veth bridge nf_conntrack nf_tables ip_tables xt_conntrack loop xfs 2>/dev/null || true
    [[ -e /proc/sys/net/bridge/bridge-nf-call-iptables ]] ||
        fail "the kernel module br_netfilter is missing: Services need it, so use a kernel that has it"
    grep -qw overlay /proc/filesystems || fail "the kernel lacks overlayfs: containers need it, so use a kernel that has it"
    unshare --mount --net --pid --fork true 2>/dev/null ||
        fail "could not create namespaces (unshare failed): run with CAP_SYS_ADMIN"
    need_cgroup_controllers
    # The nodes' own mounts hide these paths (see lib/init.sh).
    case $CACHE/ in /run/* | /var/run/* | /var/lib/* | /var/log/* | /proc/* | /sys/*)
        fail "the cache is at $CACHE, which the nodes cannot see: set PLIANT_CACHE to another directory" ;;
    esac
    local instances
    instances=$(cat /proc/sys/fs/inotify/max_user_instances)
    ((instances >= 128)) || fail "fs.inotify.max_user_instances is $instances: set it to 512 (sysctl -w)"
}
