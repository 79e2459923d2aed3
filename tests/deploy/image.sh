#!/usr/bin/env bash
# Runs the arbitrator's image under podman, as docs/how-to/container.md does. It joins two real
# sites. Then one site ends and the container is replaced, so a grant needs the vote from the
# volume. Needs root.
#
#   tests/deploy/image.sh IMAGE.oci.tar FOLDER_WITH_PROGRAMS
set -euo pipefail

if [ -z "${TIERCE_IMAGE:-}" ]; then
	exec unshare --mount --pid --net --fork --kill-child --mount-proc \
		env TIERCE_IMAGE=1 "$0" "$(realpath "$1")" "$(realpath "$2")"
fi

# shellcheck source=tests/deploy/sites.sh
. "$(dirname "$0")/sites.sh"
PATH=$2:$PATH
ip link set lo up
for dir in /mnt /run /var/lib /dev/shm; do mount -t tmpfs -o mode=755 none $dir; done
# crun refuses a mix of both cgroup versions, even if it is told to use none.
[ ! -d /sys/fs/cgroup/unified ] || mount --bind -o ro /sys/fs/cgroup/unified /sys/fs/cgroup
cd /mnt
cat >containers.conf <<END
[containers]
cgroups = "disabled"
log_driver = "k8s-file"
default_ulimits = ["nofile=1024:1024", "nproc=1024:1024"]
[engine]
runtime = "crun"
cgroup_manager = "cgroupfs"
events_logger = "none"
image_copy_tmp_dir = "/mnt"
[network]
network_config_dir = "/mnt/networks"
END
export CONTAINERS_CONF=/mnt/containers.conf STORAGE_DRIVER=vfs
trap '[ $? = 0 ] || { echo "FAILED: image"; tail -n 20 ./*.log; podman logs arbitrator; }' EXIT

start() {
	podman run --detach --name arbitrator --network host --read-only --cap-drop all \
		--security-opt no-new-privileges --volume arbitrator:/var/lib/tierce-arbitrator \
		--restart always localhost/tierce-arbitrator >/dev/null
	await_arbitrator
}

podman load --quiet --input "$1" >/dev/null
start
podman cp arbitrator:/usr/share/doc/tierce/third-party-crates.txt .
grep -q '^==== aws-lc-sys' third-party-crates.txt
start_sites
invitation third |
	podman exec --interactive arbitrator tierce-arbitrator tenant add acme --join - >add.log
grant
stop_rome_and_revoke

podman stop --time 60 arbitrator >/dev/null
[ "$(podman inspect --format '{{.State.ExitCode}} {{.Config.User}}' arbitrator)" = "0 9930:9930" ]
podman rm arbitrator >/dev/null
start
grant
echo "image: joined, replaced, and voted"
