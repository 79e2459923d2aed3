#!/usr/bin/env bash
# Compares the shell library for resource agents (ras/shell) with the installed one, using Debian's
# unmodified agents. It runs in its own namespaces and leaves nothing behind. Needs root.
#
#   tests/shell/library.sh [TEST..]    tests: names metadata calls sourcing agents
#                                               rarun cluster locks traces example
#   tests/shell/library.sh speed       by hand: compares the milliseconds of an action
set -euo pipefail

if [ ! -r /usr/lib/ocf/lib/heartbeat/ocf-shellfuncs ]; then
	echo "$0: the package resource-agents is missing; tests/run shell installs what is needed" >&2
	exit 69
fi
if [ -z "${TIERCE_SHELL_LAB:-}" ]; then
	exec unshare --mount --net --pid --fork --kill-child --mount-proc \
		env TIERCE_SHELL_LAB=1 "$0" "$@"
fi
cd "$(dirname "$0")/../.."

TESTS=(names metadata calls sourcing agents rarun cluster locks traces example)
SHELLS=(dash bash "busybox sh" mksh)
AGENTS=/usr/lib/ocf/resource.d
INSTALLED=/usr/lib/ocf/lib/heartbeat
OURS=/run/lab/library
failures=0

fail() {
	failures=$((failures + 1))
	printf 'FAILED: %s\n' "$*"
}

# run LIBRARY [NAME=VALUE..] COMMAND..: in the environment that a cluster manager gives to an agent
run() {
	local library=$1
	shift
	env -i PATH=/usr/sbin:/usr/bin:/sbin:/bin OCF_ROOT=/usr/lib/ocf OCF_FUNCTIONS_DIR="$library" \
		OCF_FUNCTIONS="$library/ocf-shellfuncs" OCF_RESOURCE_INSTANCE=lab \
		OCF_RESKEY_CRM_meta_timeout=20000 "$@"
}

# Sets up a node: an interface with a neighbour, a default route, and an empty /run.
build_lab() {
	mount -t tmpfs none /run
	mkdir -p /run/resource-agents /run/lab/mount /run/lab/redis
	ip link set lo up
	ip link add eth9 type veth peer name far9
	ip link set far9 up
	ip link set eth9 up
	ip address add 192.0.2.3/24 broadcast + dev eth9
	ip address add 192.0.2.4/24 dev eth9
	ip address add 2001:db8::3/64 dev eth9 nodad
	ip route add default via 192.0.2.1
	ras/shell/install "$OURS"
}

# Every name that agents use is defined, except exactly those that left-out.txt lists with a reason.
test_names() {
	local used missing excused
	used=$(tests/shell/names.sh)
	[ "$(wc -l <<<"$used")" -gt 60 ] || fail "names.sh finds nearly nothing"
	missing=$(
		# shellcheck disable=SC2016,SC2086 # that shell expands it; a word a name
		run "$OURS" dash -c '
			. "$OCF_FUNCTIONS_DIR/ocf-shellfuncs"
			. "$OCF_FUNCTIONS_DIR/findif.sh"
			for name; do
				case $name in
				*"()") case $(command -v "${name%??}") in "${name%??}") ;; *) echo "$name" ;; esac ;;
				*) eval "[ -n \"\${${name#?}+set}\" ]" || echo "$name" ;;
				esac
			done' agent $used
	)
	excused=$(sed -e 's/#.*//' -e '/^$/d' -e 's/ .*//' tests/shell/left-out.txt)
	diff <(sort <<<"$missing") <(sort <<<"$excused") ||
		fail "< is used by agents and not in ras/shell; > is in left-out.txt for nothing"
}

# Sourcing works in all of them, and defaults are made of the same values.
test_metadata() {
	local agent shell count=0
	while read -r agent; do
		shell=$(head -c 40 "$agent" | sed -n '1s/^#! *\([^ ]*\).*/\1/p')
		count=$((count + 1))
		cmp -s <(run "$INSTALLED" "$shell" "$agent" meta-data 2>/dev/null) \
			<(run "$OURS" "$shell" "$agent" meta-data 2>/dev/null) || fail "meta-data of $agent differ"
	done < <(find "$AGENTS" -type f -exec grep -lE '^#! */bin/(ba)?sh' {} + | sort)
	[ "$count" -gt 100 ] || fail "only $count agents were found"
	echo "$count agents"
}

test_calls() {
	local shell
	for shell in "${SHELLS[@]}"; do
		# shellcheck disable=SC2086 # busybox sh
		run "$OURS" $shell tests/shell/calls.sh monitor || fail "calls in $shell"
	done
	run "$INSTALLED" INSTALLED=1 dash tests/shell/calls.sh monitor ||
		fail "the table in calls.sh is not true of the installed library"
}

# Agents run every few seconds, so sourcing the library must start no process.
test_sourcing() {
	local shell
	for shell in "${SHELLS[@]}"; do
		# shellcheck disable=SC2016,SC2086 # that shell expands it; busybox sh
		run "$OURS" HA_BIN= $shell -c '
			read -r before </proc/sys/kernel/ns_last_pid
			. "$OCF_FUNCTIONS_DIR/ocf-shellfuncs"
			read -r after </proc/sys/kernel/ns_last_pid
			[ "$before" = "$after" ]' agent monitor || fail "sourcing starts processes in $shell"
	done
}

# life LIBRARY SHELL AGENT [NAME=VALUE..]: the exit codes of a short life cycle
life() {
	local library=$1 shell=$2 agent=$3 action interval codes=''
	shift 3
	for action in validate-all probe start monitor stop stop probe; do
		interval=10000
		if [ "$action" = probe ]; then action=monitor interval=0; fi
		# shellcheck disable=SC2086 # busybox sh
		run "$library" OCF_RESKEY_CRM_meta_interval=$interval "${@/#/OCF_RESKEY_}" \
			timeout 20 $shell "$AGENTS/$agent" "$action" >>"/run/lab/${agent##*/}.log" 2>&1 &&
				codes+=' 0' || codes+=" $?"
	done
	echo "${codes# }"
}

# lives EXPECTED AGENT [NAME=VALUE..]: the same with both libraries, in each shell that runs it
lives() {
	local expected=$1 shell shells=("${SHELLS[@]}") codes
	shift
	if head -1 "$AGENTS/$1" | grep -q bash; then shells=(bash); fi
	codes=$(life "$INSTALLED" "${shells[0]}" "$@")
	[ "$codes" = "$expected" ] || fail "$1 with the installed library: $codes, not $expected"
	for shell in "${shells[@]}"; do
		codes=$(life "$OURS" "$shell" "$@")
		[ "$codes" = "$expected" ] || fail "$1 in $shell: $codes, not $expected"
	done
	if [ "$failures" -gt 0 ]; then tail -n 40 "/run/lab/${1##*/}.log"; fi
}

WELL='0 7 0 0 0 0 7'

network_agents() {
	lives "$WELL" heartbeat/IPaddr2 ip=192.0.2.50
	lives "$WELL" heartbeat/Route destination=198.51.100.0/24 gateway=192.0.2.9
	# Its second stop fails: the address is no longer the preferred one.
	lives '0 7 0 0 0 1 7' heartbeat/IPsrcaddr ipaddress=192.0.2.4
}

local_agents() {
	lives "$WELL" heartbeat/Dummy
	lives "$WELL" pacemaker/Stateful
	lives "$WELL" heartbeat/Delay startdelay=0 mondelay=0 stopdelay=0
	lives "$WELL" heartbeat/anything binfile=/bin/sleep cmdline_options=1000
	truncate -s 16M /run/lab/disk
	mkfs.ext4 -q /run/lab/disk
	lives "$WELL" heartbeat/Filesystem device=/run/lab/disk directory=/run/lab/mount \
		fstype=ext4 options=loop
}

redis_agent() {
	printf 'dir /run/lab/redis\nbind 127.0.0.1\nport 6379\nsave ""\n' >/run/lab/redis.conf
	chown redis /run/lab/redis
	lives "$WELL" heartbeat/redis config=/run/lab/redis.conf rundir=/run/lab/redis \
		pidfile_name=pid socket_name=socket
}

# In parallel, because they mostly wait.
test_agents() {
	local some running=()
	for some in network_agents local_agents redis_agent; do
		(
			"$some"
			[ "$failures" -eq 0 ]
		) &
		running+=($!)
	done
	for some in "${running[@]}"; do wait "$some" || failures=$((failures + 1)); done
}

# Many agents use ocf_rarun as their main function. With both libraries, it calls the same functions
# in the same order and exits with the same code, whatever is missing.
test_rarun() {
	local action setting theirs ours count=0
	cat >/run/lab/small <<-'END'
		. "$OCF_FUNCTIONS_DIR/ocf-shellfuncs"
		small_meta_data() { echo meta-data; }
		small_usage() { echo usage; }
		small_getconfig() { echo getconfig; }
		small_validate_all() {
			if [ "$__OCF_ACTION" != validate-all ]; then echo validate; fi
			return ${VALID:-0}
		}
		small_start() { echo start; }
		small_stop() { echo stop; return 1; }
		small_monitor() { echo monitor; return 7; }
		small_migrate_to() { echo "migrate to $*"; }
		OCF_REQUIRED_PARAMS=$PARAMS
		OCF_REQUIRED_BINARIES=$BINARIES
		ocf_rarun "$@"
	END
	for action in meta-data usage validate-all start stop monitor status migrate_to promote ''; do
		for setting in VALID=0 VALID=1 VALID=5 VALID=6 PARAMS=port BINARIES="sh no-such-command"; do
			for interval in 0 10000; do
				theirs=$(run "$INSTALLED" OCF_RESKEY_CRM_meta_interval=$interval "$setting" \
					dash /run/lab/small "$action" here 2>/dev/null; echo $?)
				ours=$(run "$OURS" OCF_RESKEY_CRM_meta_interval=$interval "$setting" \
					dash /run/lab/small "$action" here 2>/dev/null; echo $?)
				[ "$ours" = "$theirs" ] || fail "'$action' with $setting: $ours, not $theirs"
				count=$((count + 1))
			done
		done
	done
	echo "$count cases"
}

# What agents ask of the cluster, with Pacemaker's own CIB daemon.
test_cluster() {
	local library said daemon shell=bash
	mount -t tmpfs none /dev/shm
	mount -t tmpfs none /var/lib/pacemaker
	mkdir -p /run/crm /var/lib/pacemaker/cib
	cat >/var/lib/pacemaker/cib/cib.xml <<-END
		<cib validate-with="pacemaker-3.8" crm_feature_set="3.16.2"
			admin_epoch="1" epoch="1" num_updates="0">
		<configuration><crm_config/><nodes><node id="1" uname="paris"/></nodes>
		<resources/><constraints/></configuration>
		<status><node_state id="1" uname="paris"><transient_attributes id="1">
		<instance_attributes id="scores">
		<nvpair id="score" name="master-lab" value="7"/></instance_attributes>
		</transient_attributes></node_state></status></cib>
	END
	chown -R hacluster:haclient /run/crm /var/lib/pacemaker/cib
	chmod 600 /var/lib/pacemaker/cib/cib.xml
	/usr/lib/pacemaker/pacemaker-based --stand-alone >/run/lab/log 2>&1 &
	daemon=$!
	for _ in $(seq 100); do
		if cibadmin -Q >/dev/null 2>&1; then break; fi
		sleep 0.1
	done
	for library in "$INSTALLED" "$OURS"; do
		# The installed one needs bash for this.
		if [ "$library" = "$OURS" ]; then shell=dash; fi
		# shellcheck disable=SC2016 # that shell expands it
		said=$(run "$library" OCF_RESKEY_crm_feature_set=3.16.2 timeout 10 "$shell" -c '
			. "$OCF_FUNCTIONS_DIR/ocf-shellfuncs"
			crm_mon_no_validation -1 -X
			ocf_promotion_score -G -N paris' agent monitor 2>&1) || true
		grep -q 'node name="paris"' <<<"$said" || fail "crm_mon_no_validation in $library: $said"
		grep -q 'validation of configuration is disabled' <<<"$said" || fail "$library validates: $said"
		grep -q 'value=7' <<<"$said" || fail "ocf_promotion_score in $library: $said"
	done
	kill "$daemon"
}

# Six agents want a lock whose holder has died. Each gets its turn, and never two at once.
test_locks() {
	local shell agent
	for shell in "${SHELLS[@]}"; do
		rm -rf /run/lab/lock* /run/lab/inside
		: >/run/lab/turns
		: >/run/lab/log
		mkdir /run/lab/lock
		echo 4194304 >/run/lab/lock/pid
		for agent in 1 2 3 4 5 6; do
			# shellcheck disable=SC2016,SC2086 # that shell expands it; busybox sh
			run "$OURS" $shell -c '
				. "$OCF_FUNCTIONS_DIR/ocf-shellfuncs"
				ocf_release_lock_on_exit /run/lab/lock
				ocf_take_lock /run/lab/lock
				mkdir /run/lab/inside || exit 1
				sleep 0.02
				rmdir /run/lab/inside
				echo turn >>/run/lab/turns' "$agent" start 2>>/run/lab/log &
		done
		wait
		[ "$(wc -l </run/lab/turns)" = 6 ] || fail "locks in $shell: $(cat /run/lab/log)"
		[ ! -e /run/lab/lock ] || fail "a lock outlived its holders in $shell"
	done

	# An agent that cannot get the lock names its holder, before the action times out.
	mkdir /run/lab/lock
	echo $$ >/run/lab/lock/pid
	# shellcheck disable=SC2016 # that shell expands it
	run "$OURS" OCF_RESKEY_CRM_meta_timeout=800 timeout 10 dash -c '
		. "$OCF_FUNCTIONS_DIR/ocf-shellfuncs"
		ocf_release_lock_on_exit /run/lab/lock
		ocf_take_lock /run/lab/lock' agent start 2>/run/lab/said && fail "two hold one lock"
	grep -q "ocf-exit-reason:.*held by process $$," /run/lab/said || fail "$(cat /run/lab/said)"
	[ -e /run/lab/lock/pid ] || fail "a lock was released by one that did not hold it"
}

# Only its owner can read a trace. The reason for a failure still reaches the cluster manager.
test_traces() {
	local shell trace
	for shell in "${SHELLS[@]}"; do
		rm -rf /run/lab/trace
		# shellcheck disable=SC2086 # busybox sh
		run "$OURS" OCF_RESKEY_trace_ra=1 OCF_RESKEY_trace_dir=/run/lab/trace \
			OCF_RESKEY_program=no-such-command \
			$shell ras/shell/example validate-all 2>/run/lab/said && fail "no-such-command is there"
		grep -q '^ocf-exit-reason:.*no-such-command' /run/lab/said ||
			fail "no reason in $shell: $(cat /run/lab/said)"
		trace=$(echo /run/lab/trace/example/lab.validate-all.*)
		grep -q '^+.*no-such-command' "$trace" || fail "no trace in $shell"
		[ "$(stat -c %a "$trace")" = 600 ] || fail "others may read traces of $shell"
	done
}

# The example agent passes ocf-tester with either library.
test_example() {
	local library shell codes
	for library in "$OURS" "$INSTALLED"; do
		run "$library" ocf-tester -n lab -o program=sleep -o options=1000 "$PWD/ras/shell/example" \
			>/run/lab/log 2>&1 || fail "example with $library: $(cat /run/lab/log)"
	done
	for shell in "${SHELLS[@]}"; do
		codes=$(AGENTS=$PWD/ras life "$OURS" "$shell" shell/example program=sleep options=1000 probe=true)
		[ "$codes" = '0 7 0 0 0 0 7' ] || fail "example in $shell: $codes"
	done
}

# The median of 41 runs, alternating between the libraries.
speed() {
	local agent library begun
	for agent in heartbeat/Dummy heartbeat/IPaddr2 heartbeat/Filesystem; do
		for _ in $(seq 41); do
			for library in "$INSTALLED" "$OURS"; do
				begun=${EPOCHREALTIME/./}
				run "$library" OCF_RESKEY_CRM_meta_interval=0 OCF_RESKEY_ip=192.0.2.50 \
					OCF_RESKEY_device=/run/lab/disk OCF_RESKEY_directory=/run/lab/mount \
					OCF_RESKEY_fstype=ext4 dash "$AGENTS/$agent" monitor >/dev/null 2>&1 || true
				echo "$((${EPOCHREALTIME/./} - begun))" >>"/run/lab/times-${library##*/}"
			done
		done
		for library in heartbeat library; do
			sort -n "/run/lab/times-$library" | awk -v what="$agent monitor, $library" \
				'{ t[NR] = $1 } END { printf "%-45s %6.1f ms\n", what, t[int((NR + 1) / 2)] / 1000 }'
			rm "/run/lab/times-$library"
		done
	done
}

build_lab
if [ "${1:-}" = speed ]; then
	speed
	exit
fi
if [ $# -eq 0 ]; then set -- "${TESTS[@]}"; fi
for test; do
	begun=$SECONDS
	"test_$test"
	printf 'shell library: %s (%d s)\n' "$test" $((SECONDS - begun))
done
[ "$failures" -eq 0 ]
