#!/bin/bash
# The data driver for Patroni 3 and later. Each site has a Patroni cluster with its own etcd.
# docs/data-drivers.md has the contract, and docs/patroni.md the set-up.
#
# Patroni starts, reconfigures and promotes PostgreSQL, as this driver tells it over REST. The
# driver reads positions from PostgreSQL and stops it by signals, because both must work while
# Patroni or etcd hangs. The script pre-promote keeps Patroni from promoting by itself.
# shellcheck source=site-agent/drivers/lib/postgres.sh
declare -F observe >/dev/null || source "${BASH_SOURCE[0]%/*}/lib/postgres.sh"

config=${TIERCE_PARAM_config_file:-/etc/patroni/config.yml}
url=${TIERCE_PARAM_url:-http://127.0.0.1:8008}
# The script pre-promote allows one promotion of the server that this file names.
permit=$directory/tierce.promote

# Whether the server answers this condition with true. Only a new session sees a reload for sure.
holds() { [[ $(sql <<<"select $1;" 2>/dev/null) == t ]]; }

# ----- Patroni -------------------------------------------------------------------------------

# Sets `answer`, which is the error after a failure. The first argument is a time in seconds.
rest() {
	answer=$(curl -q -fsS --noproxy '*' -m "$@" \
		${TIERCE_PARAM_curl_config:+-K "$TIERCE_PARAM_curl_config"} 2>&1)
}

# `dynamic` reads Patroni's dynamic configuration. `patch` changes it, and wakes Patroni up.
dynamic() {
	within 4 rest 3 "$@" "$url/config" ||
		fail "Patroni at $url or its etcd does not answer: ${answer%%$'\n'*}"
}
patch() { dynamic -X PATCH -d "$1"; }

# Makes the cluster a standby cluster. The arguments are a note, and perhaps a host and a port.
# Patroni needs a restore_command for a standby cluster without a host. It applies that command and
# primary_conninfo together, so the note in it tells what the server has taken on.
stand_by() {
	local keys="\"restore_command\": \"false # $1\"" key
	[[ ! -e $unfinished ]] || fail "$directory is half rewound, so it must be reseeded"
	# In a new table, Patroni would keep a null as a value. Of two equal keys, the last one counts.
	dynamic
	if [[ $answer == *'"standby_cluster": {'* ]]; then
		for key in host port primary_slot_name recovery_min_apply_delay; do
			keys+=", \"$key\": null"
		done
	fi
	keys+=${2:+", \"host\": \"$2\", \"port\": $3"}
	# A rewound copy is behind its own last position, which must not keep it from the leader key.
	patch "{\"standby_cluster\": {$keys}, \"pause\": null,
		\"maximum_lag_on_failover\": $((1 << 62))}"
}

paused() { rest 3 "$url/patroni" && [[ $answer == *'"pause": true'* ]]; }

# Even a paused Patroni restarts a server that stops answering in the middle of its cycle. It says
# "stopped" only when no such restart is under way.
at_rest() {
	stop_patiently
	patch '{"pause": true}'
	sleep 0.1
	paused && [[ $answer == *'"state": "stopped"'* ]] && ! running
}

# Stops the server, and keeps Patroni from starting it until the next `stand_by`.
halt() {
	patch '{"pause": true}'
	within 30 paused || fail "Patroni at $url does not pause"
	# Patroni shows the pause when a cycle begins. A stop during that cycle would cost seconds.
	sleep 0.3
	at_rest || within 30 at_rest || fail "Patroni at $url does not leave PostgreSQL stopped"
}

# Sets `problem` to what makes a promotion unsafe or impossible. It is empty if all is well.
check() {
	local nl=$'\n' text=$'\n' key q="[\"']?" end=$' *(#[^\n]*)?\n' others
	problem=
	[[ ! -r $config ]] || text+=$(<"$config")$nl
	if ! [[ $text =~ $nl\ +pre_promote:\ +$q(/[^\ ]*pre-promote)\ "$config $directory"$q$end &&
		-x ${BASH_REMATCH[1]} ]]; then
		problem="Patroni can promote without the ticket; $config needs "
		problem+="pre_promote: /PATH/pre-promote $config $directory"
		return
	fi
	# The other site knows this standby by its name.
	[[ $text =~ ${nl}name:\ +$q"$TIERCE_SITE"$q$end ]] || problem="$config needs name: $TIERCE_SITE"
	# Patroni would not save the copy's own writes (D7).
	for key in use_pg_rewind remove_data_directory_on_diverged_timelines; do
		[[ $text =~ $nl\ +$key:\ +false$end ]] || problem="$config needs $key: false"
	done
	if ! rest "$1" --fail-early "$url/config" "$url/cluster"; then
		problem="Patroni at $url or its etcd does not answer"
	elif [[ $answer =~ \"synchronous_mode\":\ \"?(true|on|quorum) ]]; then
		problem="Patroni has synchronous_mode on, which Tierce does not support; switch it off"
	elif [[ $answer == *'"pause": true'* ]]; then
		problem="Patroni is paused; type: patronictl -c $config resume"
	elif [[ $answer == *'"members": '*'"name": '*'"name": '* ]]; then
		others=$(jq -rs --arg me "$TIERCE_SITE" '[.[1].members[]
			| select(.name != $me and .tags.nofailover != true).name] | join(", ")' <<<"$answer")
		[[ -z $others ]] ||
			problem="Tierce cannot stop a primary on member $others; tag it nofailover: true"
	fi
}

# Sets `host` and `port` from TIERCE_ADDRESS.
address() {
	[[ $TIERCE_ADDRESS =~ ^([[:alnum:]._-]+)(:([0-9]+))?$ ]] ||
		fail "a value in [ticket.data.sites] must be HOST or HOST:PORT"
	host=${BASH_REMATCH[1]} port=${BASH_REMATCH[3]:-5432}
}

# Runs a client for the site in TIERCE_ADDRESS, as Patroni's user `replication` or `rewind`.
there() (
	address
	login=$(python3 -c 'if True:
		import shlex, sys, yaml
		users = yaml.safe_load(open(sys.argv[1]))["postgresql"]["authentication"]
		for key, value in (users.get(sys.argv[2]) or users["superuser"]).items():
			name = "PG" + key.upper().replace("USERNAME", "USER").replace("_", "")
			print("export", shlex.quote(name + "=" + str(value or "")))
		' "$config" "$1" 2>/dev/null) ||
		fail "python3 cannot read postgresql.authentication from $config"
	eval "$login"
	PGHOST=$host PGPORT=$port PGDATABASE=postgres as_user "${@:2}"
)

# ----- the actions ---------------------------------------------------------------------------

position() {
	[[ -d $directory || -e $unfinished ]] ||
		fail "$directory does not exist; it must be data_dir of $config"
	check 1
	observe "substring(current_setting('restore_command') from '^false # follows (.+)')" "$problem"
}

forget_promotion() {
	rm -f "$permit"
	remove_placeholders
}

start() {
	forget_promotion
	stand_by started
	within 5 running || fail "Patroni does not start PostgreSQL; see the log of Patroni"
}

promote() {
	read_lock
	printf '%s\n' "${lock[@]:0:3}" | as_user tee "$permit" >/dev/null
	reserve_timelines "$1"
	patch '{"standby_cluster": null}'
	must sql <<<"$(until_sql 'not pg_is_in_recovery()')"
	mark_standby
	if [[ -e $permit ]]; then
		stand_by refused
		fail "Patroni has not run pre_promote; reload its configuration"
	fi
	must_be_on "$1"
}

stand_by_for() {
	address
	stand_by "follows $1" "$host" "$port"
}

follow() {
	stand_by_for "$1"
	within 2 holds "current_setting('restore_command') = 'false # follows $1'
		and exists (select from pg_stat_wal_receiver where status = 'streaming')" && return
	must identify_there
	fail "it receives no log from $1; see the logs of Patroni and PostgreSQL"
}

# The note is new each time. So Patroni has finished all earlier work when the server shows it.
# Every promotion begins here, so an unsafe set-up fails here, before the ledger has a fork.
detach() {
	local note="detached at $EPOCHREALTIME"
	forget_promotion
	until stand_by "$note" && within 1 holds "current_setting('restore_command') = 'false # $note'
		and current_setting('primary_conninfo') = ''"; do :; done
	must sql <<<"select pg_wal_replay_resume(); $(until_sql "$REPLAYED_ALL")"
	check 3
	[[ -z $problem ]] || fail "$problem"
}

checkpointed_there() {
	[[ $(sql_there <<<"select timeline_id from pg_control_checkpoint();") == "$1" ]]
}

# The user `rewind` may not be allowed to ask for the checkpoint, but Patroni makes one there.
checkpoint_there() {
	local said timeline
	said=$(identify_there 2>&1) || fail_with "$said"
	! sql_there <<<"checkpoint;" 2>/dev/null || return 0
	must sql_there <<<""
	IFS='|' read -r _ timeline _ <<<"$said"
	within 600 checkpointed_there "$timeline" || fail "the primary makes no checkpoint"
}

start_following() {
	stand_by_for "$1"
	within 30 running || fail "Patroni does not start PostgreSQL; see the log of Patroni"
}

# Patroni takes a new copy for a primary that has crashed. Its crash recovery would write a
# checkpoint that the primary lacks, on the primary's own timeline. So a recovery begins here, and
# ends at its first record.
begin_recovery() {
	local said
	rm -f "$1/standby.signal"
	as_user touch "$1/recovery.signal"
	said=$(as_user postgres --single -D "$1" -c config_file=/dev/null -c restore_command=false \
		-c hot_standby=off -c recovery_init_sync_method=syncfs -c recovery_target_lsn=0/1 \
		-c recovery_target_action=shutdown template1 2>&1 </dev/null) || true
	rm "$1/recovery.signal"
	[[ $(pg_controldata "$1") == *"in archive recovery"* ]] || fail_with "$said"
}

seed() {
	local system
	must identify_there
	IFS='|' read -r system _ <<<"$(identify_there)"
	rest 3 "$url/patroni" || fail "Patroni at $url does not answer: $answer"
	# Patroni exits if the data directory does not match the identifier in etcd.
	[[ $answer != *database_system_identifier* || $answer == *"\"$system\""* ]] ||
		fail "this Patroni cluster has another database; stop Patroni, type patronictl remove," \
			"move $directory away, and start Patroni as a standby cluster"
	replace "$1" begin_recovery
}

case ${1:-} in
position | start | demote | promote | follow | detach | synchronize | rewind | seed) "$@" ;;
*) fail "there is no action ${1:-}" ;;
esac
