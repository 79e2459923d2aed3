#!/bin/sh
# Runs one test with its own runtime folders, and for root with its own loopback network. So tests
# that run at the same time can use the same tenant, site and ports.
#
#   tests/isolate.sh [--short-lease] PROGRAM [ARGS]
#
# --short-lease protects a test from its neighbours, whose load can outlast a lease of one second.
set -eu

short_lease=false
if [ "$1" = --short-lease ]; then short_lease=true && shift; fi

# Our programs need none of cargo's libraries. Each process of a test would search their folders.
unset LD_LIBRARY_PATH

if unshare --mount --net true 2>/dev/null; then
	# The kernel shares the processors equally among sessions, and each resource action has one.
	# In one common session, the daemons of all tests would starve.
	# shellcheck disable=SC2016 # for the inner shell
	exec setsid --wait setpriv --pdeathsig KILL unshare --mount --net sh -euc '
		mount --mkdir -t tmpfs -o mode=700 tierce /run/tierce
		mount --mkdir -t tmpfs -o mode=1755 agents /run/resource-agents
		ip link set lo up
		if $1; then
			{ echo -5 >/proc/self/autogroup; } 2>/dev/null || true
			case ":$PWD:$2" in *:/tmp/*) ;; *) mount -t tmpfs tierce /tmp ;; esac
		fi
		shift
		status=0
		setpriv --pdeathsig KILL "$@" || status=$?
		# The cgroups of resources are named after the device of the runtime folder.
		if [ -d /run/tierce/containment ] && root=$(findmnt -fn -t cgroup2 -o TARGET); then
			for cgroup in "$root"/tierce-*-"$(stat -c %D /run/tierce)"; do
				for _ in 1 2 3 4 5 6 7 8 9 10; do
					[ -d "$cgroup" ] && echo 1 >"$cgroup/cgroup.kill" || break
					find "$cgroup" -depth -type d -delete 2>/dev/null || sleep 0.1
				done
			done
		fi
		exit $status' sh "$short_lease" "$@"
fi
if [ "$(id -u)" -eq 0 ]; then
	# Root without namespaces has only one runtime folder, so its tests take turns.
	exec flock --close "$0" "$@"
fi
XDG_RUNTIME_DIR=$(mktemp -d -p /dev/shm)
export XDG_RUNTIME_DIR
trap 'rm -rf "$XDG_RUNTIME_DIR"' EXIT
"$@"
