#!/usr/bin/env bash
# PID 1 of a machine: sets up its mounts, then supervises its services, restarting each one second after it exits. This
# process must never exit.
#   init.sh MACHINE_DIR LOG_DIR
set -u
dir=$1 logs=$2
hostname "$(basename "$dir")"

# Volumes that the kubelet mounts later must appear in containers too.
mount --make-rshared /
mount -t tmpfs -o mode=755 run /run
mkdir -p /run/lock /run/sysctl

# Mount the node's persistent state, which survives a power-off, at the standard paths.
if [[ -d $dir/disk ]]; then
    mkdir -p "$dir/disk/lib" "$dir/disk/log"
    mount --bind "$dir/disk/lib" /var/lib
    mount --bind "$dir/disk/log" /var/log
fi

# The kubelet sets sysctls (panic on oops, overcommit, …) that are not namespaced and would affect the host. Bind-mount
# private files over them.
for setting in vm/overcommit_memory vm/panic_on_oom kernel/panic kernel/panic_on_oops \
    kernel/keys/root_maxkeys kernel/keys/root_maxbytes; do
    [[ -e /proc/sys/$setting ]] || continue
    cat "/proc/sys/$setting" >"/run/sysctl/${setting//\//.}"
    mount --bind "/run/sysctl/${setting//\//.}" "/proc/sys/$setting"
done
ip link set lo up

touch "$dir/booted"
until [[ -e $dir/online ]]; do sleep 0.05; done # the host sets up the network

machine=$(basename "$dir")
supervise() { # SERVICE
    exec >>"$logs/$machine-$(basename "$1").log" 2>&1 </dev/null
    while :; do
        printf '=== %(%F %T)T starting\n' -1
        "$1"
        printf '=== %(%F %T)T exited with status %s, restarting in 1 s\n' -1 $?
        sleep 1
    done
}
for file in "$dir"/services/*; do
    supervise "$file" &
done
while :; do wait; sleep 1; done
