# shellcheck shell=bash
# A machine (`control`, `node1`, …) is an init process with its own PID, network, mount, UTS and IPC namespaces. Killing
# it kills every other process in the machine and removes its mounts, which simulates a power failure.

process_started() { # PID: prints the start time in clock ticks
    local stat
    stat=$(cat "/proc/$1/stat" 2>/dev/null) || return 1
    # The second field is the process name in parentheses, and may contain spaces.
    read -ra stat <<<"${stat##*) }"
    [[ ${stat[0]} != [ZX] ]] || return 1 # exited, but not yet reaped
    echo "${stat[19]}"
}

# Prints the PID of the process that holds MACHINE's namespaces. Checks the start time and boot ID, because a PID may be
# reused after a crash or a reboot.
machine_holder() { # MACHINE
    local pid started boot
    [[ -f $STATE/$1/holder ]] || return 1
    read -r pid started boot _ <"$STATE/$1/holder"
    [[ $boot == "$(</proc/sys/kernel/random/boot_id)" && $(process_started "$pid") == "$started" ]] || return 1
    echo "$pid"
}

machine_alive() { machine_pid "$1" >/dev/null; } # MACHINE

machine_pid() { # MACHINE: prints the host PID of its init process
    local init_pid
    machine_holder "$1" >/dev/null || return 1
    read -r _ _ _ init_pid <"$STATE/$1/holder"
    [[ -n $init_pid ]] && echo "$init_pid"
}

# service MACHINE NAME COMMAND...: defines a service of the machine. $BEFORE runs before each start.
service() {
    local file=$STATE/$1/services/$2
    shift 2
    { printf '#!/usr/bin/env bash\n%s\nexec' "${BEFORE:-}" && printf ' %q' "$@" && echo; } | write_file "$file"
    chmod +x "$file"
}

machine_start() { # MACHINE
    local dir=$STATE/$1 pid
    mkdir -p "$STATE/logs"
    rm -f "$dir/online" "$dir/booted"
    cgroup_create "$1"
    (
        exec 7>&- 8>&- 9>&- # the machine must not inherit the locks
        cgroup_join "$1"
        exec setsid unshare --mount --uts --ipc --net --pid --fork --kill-child=KILL --mount-proc \
            bash "$HERE/lib/init.sh" "$dir" "$STATE/logs"
    ) </dev/null >"$STATE/logs/$1.log" 2>&1 &
    pid=$!
    disown "$pid"
    pid="$pid $(process_started "$pid") $(</proc/sys/kernel/random/boot_id)"
    echo "$pid" >"$dir/holder"
    # The namespaces are ready only after init has created this file.
    wait_for 10 "machine $1 to boot" "$STATE/logs/$1.log" test -e "$dir/booted"
    echo "$pid $(pgrep -P "${pid%% *}")" >"$dir/holder"
}

machine_kill() { # MACHINE
    local pid
    # Kill init first: that kills every process in the machine, regardless of the holder.
    if pid=$(machine_pid "$1"); then kill -9 "$pid" 2>/dev/null || true; fi
    if pid=$(machine_holder "$1"); then kill -9 "$pid" 2>/dev/null || true; fi
    cgroup_remove "$1"
    rm -f "$STATE/$1/holder" "$STATE/$1/booted"
}

# Runs a command in the machine's network namespace, with the host's file system.
on_network() { # MACHINE COMMAND...
    local pid
    pid=$(machine_pid "$1") || return 1
    shift
    nsenter --target "$pid" --net "$@"
}

# Runs a command in all of the machine's namespaces.
on_machine() { # MACHINE COMMAND...
    local pid
    pid=$(machine_pid "$1") || return 1
    shift
    nsenter --target "$pid" --net --mount --pid --uts --ipc -- "$@"
}
