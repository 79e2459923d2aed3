#!/bin/sh
# Runs one test with its own runtime folder, and for root with its own loopback network. So tests
# that run at the same time can use the same tenant, site and ports.
#
#   tests/isolate.sh PROGRAM [ARGS]
set -eu

# Our programs need none of cargo's libraries. Each process of a test would search their folders.
unset LD_LIBRARY_PATH

if unshare --mount --net true 2>/dev/null; then
	exec unshare --mount --net sh -euc '
		mount --mkdir -t tmpfs -o mode=700 tierce /run/tierce
		ip link set lo up
		exec "$@"' sh "$@"
fi
if [ "$(id -u)" -eq 0 ]; then
	# Root without namespaces has only one runtime folder, so its tests take turns.
	exec flock --close "$0" "$@"
fi
XDG_RUNTIME_DIR=$(mktemp -d -p /dev/shm)
export XDG_RUNTIME_DIR
trap 'rm -rf "$XDG_RUNTIME_DIR"' EXIT
"$@"
