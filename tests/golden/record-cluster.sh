#!/bin/sh
# Runs a small cluster, and packs what its daemons leave on disk. It needs root and faketime.
#
#   tests/golden/record-cluster.sh PROGRAM_FOLDER ARCHIVE
#
# The cluster runs twenty years ago, under a boot id of its own. So its certificates have expired
# and its machines have rebooted, whenever and wherever a test starts it again.
set -eu

# The end of the PID namespace ends all daemons.
[ $$ -eq 1 ] || exec unshare --mount --net --uts --pid --kill-child --mount-proc "$0" "$@"
exec 3>"$2"
ip link set lo up
hostname golden
mount -t tmpfs tierce /run
mount --mkdir --bind "$1" /run/bin
PATH=/run/bin:$PATH
mkdir /run/golden && cd /run/golden
trap '[ $? -eq 0 ] || tail -n 30 /run/*.log' EXIT
cat /proc/sys/kernel/random/uuid >/run/boot_id
mount --bind /run/boot_id /proc/sys/kernel/random/boot_id
# libfaketime would shift the ring's timer too.
LC_ALL=C sed s/timerfd_settime/timerfd_settimX/g /usr/lib/*/faketime/libfaketimeMT.so.1 >/run/ft.so
export LD_PRELOAD=/run/ft.so FAKETIME=-20y FAKETIME_DONT_FAKE_MONOTONIC=1

retry() {
	for _ in $(seq 120); do
		if "$@"; then return; fi
		sleep 0.5
	done
	return 1
}
paris() { TIERCE_CONFIG=$PWD/paris/agent.toml tierce --yes "$@"; }
rome() { TIERCE_CONFIG=$PWD/rome/agent.toml tierce --yes "$@"; }
invite() { retry paris invite "$1" | tail -n 1 | sed 's/^tierce join //'; }
start_agent() { tierce-agent run --config "$PWD/$1/agent.toml" >"/run/$1.log" 2>&1 & }

mkdir paris rome zurich output
cat >paris/agent.toml <<'END'
tenant = "golden"
site = "paris"
node = "p1"
listen = "127.57.0.1:19930"
profile = "lan"
data = "data"
recorder = "recorder"
guard = { last-resort = "off" }

[[ticket]]
name = "web"

[[member]]
name = "paris"
role = "site"
addresses = ["127.57.0.1:19930"]
nodes = [{ name = "p1", id = 1, addresses = ["127.57.0.1:15411"] }]

[[member]]
name = "zurich"
role = "arbitrator"
addresses = ["127.57.0.3:19930"]
END
paris init --no-start
start_agent paris
paris_pid=$!
retry test -S paris/data/control.sock
invite zurich | tierce-arbitrator tenant add golden --join - --data zurich
tierce-arbitrator run --listen 127.57.0.3:19930 --data zurich --user=root >/run/zurich.log 2>&1 &
retry paris tickets grant web --to paris
retry paris tickets revoke web
retry paris sites set paris --attribute rack=r7

# A member that is admitted later has a snapshot in its store.
cat >>paris/agent.toml <<'END'

[[member]]
name = "rome"
role = "site"
addresses = ["127.57.0.2:19930"]
END
sed -e '/^node =/d' -e '/^site/s/paris/rome/' -e '/^listen/s/1:/2:/' \
	paris/agent.toml >rome/agent.toml
kill "$paris_pid" && wait "$paris_pid"
start_agent paris
retry paris tickets show web
invite rome | tee output/invitation | rome join --no-start
start_agent rome
retry paris sites admit rome
retry paris tickets grant web --to rome
paris -o json status >output/status.json || true
paris -o json tickets show web >output/ticket.json
retry paris tickets revoke web --note 'for the record'
retry paris cluster set --maintenance on --node p1

# The members need a moment to store the list of keys and the history.
sleep 10
paris -o json tickets history web >output/history.json
paris cib show --section nodes >output/nodes.xml
# shellcheck disable=SC2046 # one word for each process
jobs -p >/run/pids && kill $(cat /run/pids)
wait

# A file *.machine describes the hardware that has run this script.
find . \( -type s -o -name '*.machine' \) -delete
tar --exclude recorder --exclude dumps --sort name -c . | gzip -9n >&3
