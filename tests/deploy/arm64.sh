#!/usr/bin/env bash
# Runs the arbitrator of the arm64 package under qemu-user. It joins two native sites. Then one site
# ends and the arbitrator is killed, so a grant needs the vote from its store. Needs root.
#
#   tests/deploy/arm64.sh PACKAGE.deb FOLDER_WITH_PROGRAMS
set -euo pipefail

if [ -z "${TIERCE_ARM64:-}" ]; then
	exec unshare --mount --pid --net --fork --kill-child --mount-proc \
		env TIERCE_ARM64=1 "$0" "$(realpath "$1")" "$(realpath "$2")"
fi

# shellcheck source=tests/deploy/sites.sh
. "$(dirname "$0")/sites.sh"
PATH=$2:$PATH
ip link set lo up
for dir in /mnt /run /dev/shm; do mount -t tmpfs -o mode=755 none $dir; done
cd /mnt
trap '[ $? = 0 ] || { echo "FAILED: arm64"; tail -n 20 ./*.log; }' EXIT

dpkg-deb --extract "$1" package
ARBITRATOR=(qemu-aarch64 -L /usr/aarch64-linux-gnu package/usr/bin/tierce-arbitrator)
start() {
	"${ARBITRATOR[@]}" run --data /mnt/third --listen 127.0.0.1:9930 --metrics 127.0.0.1:9464 \
		>>third.log 2>&1 &
	third=$!
	await_arbitrator
}

start_sites
invitation third | "${ARBITRATOR[@]}" tenant add acme --data /mnt/third --join - >add.log
start
grant
stop_rome_and_revoke
kill -KILL "$third"
wait "$third" 2>/dev/null || true
start
grant
echo "arm64: joined, killed, and voted"
