#!/usr/bin/env bash
# Runs a command in new namespaces and a new cgroup, and removes all that it leaves behind.
#
#   sandbox.sh COMMAND..
set -eu

# br0 is the machines' network. br1 serves the witnesses, and is never cut.
prepare() {
	mount -t tmpfs none /run
	mount -t sysfs none /sys
	mount -t cgroup2 none /sys/fs/cgroup
	install -d -m 1777 /run/testbed/shared
	ip link set lo up
	for net in 0 1; do
		ip link add "br$net" address "02:00:00:00:0$net:fe" up type bridge
		ip address add "10.0.$net.254/24" dev "br$net"
	done
}

# A process that waits for a frozen file system cannot be killed.
thaw() {
	for disk in "$1/run/testbed"/*/state; do
		fsfreeze --unfreeze "$disk" 2>/dev/null || true
	done
}

clean_up() {
	trap '' INT TERM
	thaw "/proc/$!/root"
	echo 1 >"$cgroup/cgroup.kill"
	for _ in {1..300}; do
		if grep -q 'populated 0' "$cgroup/cgroup.events"; then break; fi
		sleep 0.1
	done
	find "$cgroup" -depth -type d -delete
}

hierarchy=$(findmnt --first-only --noheadings --types cgroup2 --output TARGET) || {
	echo "the test machines need a mounted cgroup2 file system" >&2
	exit 69
}
cgroup=$(mktemp -d "$hierarchy/tierce-machines.XXXXXX")
trap clean_up EXIT
(
	echo $BASHPID >"$cgroup/cgroup.procs"
	# The shell remains as process 1, and reaps orphans.
	exec unshare --net --mount --pid --cgroup --ipc --uts --fork --kill-child --mount-proc \
		bash -euc "$(declare -f prepare thaw); prepare; trap 'thaw /' EXIT; \"\$@\"" sandbox "$@"
) &
wait $!
