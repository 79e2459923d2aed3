#!/bin/bash
# The data driver for Patroni 3 and later. Each site has a Patroni cluster with its own etcd.
# docs/data-drivers.md has the contract, and docs/patroni.md the set-up.
#
# Patroni starts, reconfigures and promotes PostgreSQL, as this driver tells it over REST. The
# driver reads positions from PostgreSQL and stops it by signals, because both must work while
# Patroni or etcd hangs. The script pre-promote keeps Patroni from promoting by itself.
set -euo pipefail
shopt -s inherit_errexit

fail() {
	echo "$*" >&2
	exit 1
}

directory=${TIERCE_PARAM_directory:-}
directory=${directory%/}
[[ $directory == /* ]] || fail "params.directory must be the absolute path of the data directory"
config=${TIERCE_PARAM_config_file:-/etc/patroni/config.yml}
url=${TIERCE_PARAM_url:-http://127.0.0.1:8008}
user=${TIERCE_PARAM_user:-postgres}
version=
[[ ! -r $directory/PG_VERSION ]] || read -r version <"$directory/PG_VERSION" || true
for bin in /usr/lib/postgresql/${version:-*}/bin /usr/pgsql-${version:-*}/bin; do
	[[ ! -d $bin ]] || PATH=$bin:$PATH
done
PATH=${TIERCE_PARAM_programs:+$TIERCE_PARAM_programs:}$PATH
# While this file exists, the data directory is half rewound.
unfinished=$directory.rewinding
# A history file with this word only keeps PostgreSQL from choosing its number.
placeholder="reserved by tierce"
# The script pre-promote allows one promotion of the server that this file names.
permit=$directory/tierce.promote
export PGCONNECT_TIMEOUT=2
cd /

as_user() { setpriv --reuid "$user" --regid "$user" --init-groups "$@"; }

# Sets `pids` to the server's processes. They all work in the data directory. If that was moved or
# deleted, the postmaster still has its name as an argument. The process number in postmaster.pid
# proves nothing: it may be stale, and backends can outlive it.
running() {
	local process name words
	pids=()
	for process in /proc/[0-9]*; do
		read -r name 2>/dev/null <"$process/comm" || continue
		[[ $name == postgres || $name == postmaster ]] || continue
		mapfile -t -d '' words 2>/dev/null <"$process/cmdline" || continue
		if [[ $process/cwd -ef $directory || " ${words[*]} " == *" -D $directory "* ]]; then
			pids+=("${process#/proc/}")
		fi
	done
	((${#pids[@]}))
}

# Sets `lock` to the lines of postmaster.pid: 0 process, 3 port, 4 socket, 7 state.
read_lock() {
	lock=()
	mapfile -t lock 2>/dev/null <"$directory/postmaster.pid" || true
}

# Runs the SQL on standard input. A replication connection does not count against max_connections.
sql() {
	read_lock
	as_user psql -AtXqw -v ON_ERROR_STOP=1 -h "${lock[4]:-}" -p "${lock[3]:-}" "$@" \
		"dbname=postgres replication=database options='-c statement_timeout=0'"
}

# SQL that waits until a condition holds.
until_sql() {
	echo "do \$\$ begin while not ($1) loop
		perform pg_sleep(0.003), pg_stat_clear_snapshot(); end loop; end \$\$;"
}

# Runs a program. If it fails, its first error is the driver's.
must() {
	local said
	said=$("$@" 2>&1) || fail "$(grep -m 1 -i -E 'error|fatal' <<<"$said" || echo "$said")"
}

milliseconds() { now=$((${EPOCHREALTIME/[.,]/} / 1000)); }

# Repeats a command until it succeeds, for about so many seconds.
within() {
	local end
	milliseconds && end=$((now + $1 * 1000))
	until "${@:2}"; do
		milliseconds && ((now < end)) || return 1
		sleep 0.02
	done
}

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
	[[ ! -e $unfinished ]] || fail "a rewind of $directory has not finished: it must be reseeded"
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
	milliseconds && begun=$now
	TIERCE_TIMEOUT_MS=600000 stop
	patch '{"pause": true}'
	sleep 0.1
	paused && [[ $answer == *'"state": "stopped"'* ]] && ! running
}

# Stops the server, and keeps Patroni from starting it until the next `stand_by`.
pause() {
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

identify_there() { there replication psql -AtXqw -c IDENTIFY_SYSTEM replication=true; }

# ----- the actions ---------------------------------------------------------------------------

readonly REPLAYED_ALL="not exists (select from pg_stat_wal_receiver) and exists (
	select from pg_stat_activity
	where backend_type = 'startup' and wait_event = 'RecoveryRetrieveRetryInterval')"

# A standby counts what it has replayed, because what it has received may end inside a record. For
# the same reason, a primary does not count a flush that ends with a page. A standby that follows
# nobody tells its position only after it has replayed everything: the position may be final.
readonly POSITION="select
	case when not standby then 'primary'
		when conninfo <> '' or $REPLAYED_ALL then 'standby' else 'starting' end,
	case when standby then pg_last_wal_replay_lsn()
		when (pg_current_wal_flush_lsn() - '0/0') % current_setting('wal_block_size')::int <> 0
		then pg_current_wal_flush_lsn() else (pg_control_checkpoint()).checkpoint_lsn end - '0/0',
	json_strip_nulls(json_build_object(
		'written', case when not standby then pg_current_wal_lsn() - '0/0' end,
		'replicas', (select json_object_agg(application_name, replay_lsn - '0/0')
			from pg_stat_replication where state = 'streaming' and replay_lsn is not null
			and application_name = any(string_to_array('${TIERCE_SITES:-}', ' '))),
		'synchronous', case when names ~ '^(FIRST \d+ \(\".*\"\))?$'
			then (select json_agg(m[1]) from regexp_matches(names, '\"([^\"]+)\"', 'g') m)
			else '[\"set-by-hand\"]' end,
		'problem', case
			when :'problem' <> '' then :'problem'
			when standby then case when pg_is_wal_replay_paused() then 'its replay is paused; '
				'see the log of PostgreSQL, then: select pg_wal_replay_resume()' end
			when current_setting('default_transaction_read_only')::bool
			then 'default_transaction_read_only is on, so clients cannot write'
			when names <> '' and current_setting('synchronous_commit') in ('off', 'local')
			then 'synchronous_commit is not on, so a failover can lose acknowledged writes' end,
		'upstream', substring(current_setting('restore_command') from '^false # follows (.+)'),
		'streaming', exists (select from pg_stat_wal_receiver where status = 'streaming')))
	from (select pg_is_in_recovery() standby, current_setting('primary_conninfo') conninfo,
		current_setting('synchronous_standby_names') names) server;
	IDENTIFY_SYSTEM;"

position() {
	local said role offset more system timeline
	[[ ! -e $unfinished ]] || fail "a rewind of $directory has not finished: it must be reseeded"
	[[ -d $directory ]] || fail "$directory does not exist; it must be data_dir of $config"
	check 1
	if ! running; then
		[[ -n $(ls -A "$directory") ]] && role=stopped || role=empty
		echo "{\"role\": \"$role\"}"
		return
	fi
	if ! said=$(sql -v "problem=$problem" <<<"$POSITION" 2>&1); then
		read_lock
		# Patroni recovers from a crash in single-user mode, which has a negative process number.
		[[ ${lock[0]:-} == -* ]] ||
			[[ ${lock[7]:-starting} == starting* && -e $directory/standby.signal ]] ||
			fail "${said%%$'\n'*}"
		said=starting
	fi
	if [[ $said == starting* ]]; then
		echo '{"role": "starting"}'
		return
	fi
	{ IFS='|' read -r role offset more && IFS='|' read -r system timeline _; } <<<"$said"
	printf '{"role": "%s", "system": "%s", "position": {"timeline": %s, "offset": %s}, %s\n' \
		"$role" "$system" "$timeline" "$offset" "${more#\{}"
}

# PostgreSQL reads this file only when it starts. So a primary can have it, and then comes back as a
# standby after any crash or restart (D3).
mark_standby() { as_user touch "$directory/standby.signal" && sync "$directory"; }

# A promotion that did not finish leaves placeholders, which PostgreSQL would try to follow.
forget_promotion() {
	local files=("$directory"/pg_wal/*.history) n
	rm -f "$permit"
	for ((n = ${#files[@]} - 1; n >= 0; n--)); do
		grep -qs "$placeholder" "${files[n]}" || break
		rm "${files[n]}"
	done
}

start() {
	forget_promotion
	stand_by started
	within 5 running || fail "Patroni does not start PostgreSQL; see the log of Patroni"
}

# Tries a clean shutdown for half of the time, which counts from `begun`.
stop() {
	local signal share
	read_lock
	for signal in INT:50 QUIT:70 KILL:95; do
		running || return 0
		share=${signal#*:}
		[[ $signal != INT* || " ${pids[*]} " != *" ${lock[0]:-} "* ]] || pids=("${lock[0]}")
		kill -s "${signal%:*}" "${pids[@]}" 2>/dev/null || true
		while sleep 0.005; do
			running || return 0
			milliseconds
			((now - begun < TIERCE_TIMEOUT_MS * share / 100)) || break
		done
	done
	fail "PostgreSQL does not stop: processes ${pids[*]}"
}

# Patroni may start the server again at once. It is a standby then, and has no permit.
demote() {
	milliseconds && begun=$now
	stop
	if [[ ! -e $directory/standby.signal && -e $directory/PG_VERSION ]]; then
		mark_standby || true
		stop
	fi
}

# PostgreSQL takes the first free number for its new timeline. The ledger's number is greater if
# this copy has never seen the last primary.
promote() {
	local wanted=$1 now_on n file
	read_lock
	printf '%s\n' "${lock[@]:0:3}" | as_user tee "$permit" >/dev/null
	IFS='|' read -r _ now_on _ <<<"$(sql <<<"IDENTIFY_SYSTEM;")"
	for ((n = now_on + 1; n < wanted; n++)); do
		printf -v file '%s/pg_wal/%08X.history' "$directory" "$n"
		[[ -e $file ]] ||
			printf '%s\t0/0\t%s\n' "$now_on" "$placeholder" | as_user tee "$file" >/dev/null
	done
	patch '{"standby_cluster": null}'
	must sql <<<"$(until_sql 'not pg_is_in_recovery()')"
	mark_standby
	if [[ -e $permit ]]; then
		stand_by refused
		fail "Patroni has not run pre_promote; reload its configuration"
	fi
	IFS='|' read -r _ now_on _ <<<"$(sql <<<"IDENTIFY_SYSTEM;")"
	[[ $now_on == "$wanted" ]] || fail "PostgreSQL has chosen timeline $now_on instead of $wanted"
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

# A reload takes effect some time later. A commit that is seen waiting proves that it has.
# ALTER SYSTEM overrides the file that Patroni writes.
synchronize() {
	local names="" probe="application_name = 'tierce-probe'"
	if (($#)); then
		printf -v names '"%s", ' "$@"
		names="FIRST $# (${names%, })"
	fi
	must sql <<<"alter system set synchronous_standby_names = '$names'; select pg_reload_conf();"
	[[ -n $names && $(sql <<<"select pg_is_in_recovery();") == f ]] || return 0
	PGAPPNAME=tierce-probe sql &>/dev/null <<<"set synchronous_commit = on;
		select pg_logical_emit_message(true, 'tierce', '') \\watch 0.001" &
	must sql <<<"$(until_sql "exists (
			select from pg_stat_activity where $probe and wait_event = 'SyncRep')")
		select pg_terminate_backend(pid) from pg_stat_activity where $probe;"
}

# Copies the log between two offsets into a folder, and prints how many commits it has.
save_log() {
	local saved=$1 from=$2 to=$3 timeline=$4 size=$5 segment name files
	as_user mkdir -p -m 700 "$saved"
	for ((segment = from / size; segment <= (to - 1) / size; segment++)); do
		printf -v name '%08X%08X' $((segment * size >> 32)) $((segment % ((1 << 32) / size)))
		files=("$directory"/pg_wal/????????"$name")
		[[ -e ${files[0]} ]] || fail "the log since the fork is gone, so it must be reseeded"
		if ! as_user cp "${files[@]}" "$saved"; then
			rm -r "$saved" || true
			fail "there is no room to save its own writes in $saved"
		fi
	done
	sync -f "$saved"
	printf -v from '%X/%X' $((from >> 32)) $((from & 0xFFFFFFFF))
	printf -v to '%X/%X' $((to >> 32)) $((to & 0xFFFFFFFF))
	pg_waldump -p "$saved" -t "$timeline" -s "$from" -e "$to" -r Transaction 2>/dev/null |
		grep -c 'desc: COMMIT' || true
}

# Keeps this site's own configuration files, which a copy from the primary would replace.
keep_config() { find "$1" -maxdepth 1 -name '*.conf' -exec cp -p -t "$2" {} +; }

# Prints the primary's timeline, and an offset up to which its log is on disk. The commit puts that
# offset beyond every record so far, even if the primary is idle.
flush_there() {
	there rewind psql -AtXqw -v ON_ERROR_STOP=1 <<<"set synchronous_commit = local;
		do \$\$ begin perform pg_logical_emit_message(true, 'tierce', ''); end \$\$;
		select left(pg_walfile_name(lsn), 8), lsn - '0/0' from pg_current_wal_flush_lsn() lsn;"
}

# A rewound copy is consistent only with the log that the primary has written during the rewind.
# Until then it has no position, so the agent could not help it if that log did not arrive.
# The arguments are what `flush_there` has printed before the rewind, and the size of a segment.
complete_log() {
	local timeline=${1%|*} at=${1#*|} size=$2 last length file
	last=$(flush_there)
	[[ ${last%|*} == "$timeline" ]] || fail "the primary has changed during the rewind"
	last=${last#*|}
	for (( ; at < last; at += length)); do
		length=$((size - at % size))
		((at + length <= last)) || length=$((last - at))
		printf -v file 'pg_wal/%s%08X%08X' "$timeline" $((at >> 32)) $((at % (1 << 32) / size))
		(umask 077 && as_user truncate -s "$size" "$directory/$file")
		# COPY puts 25 bytes before the value, and 2 after it.
		there rewind psql -AtXqw -v ON_ERROR_STOP=1 <<<"copy (
			select pg_read_binary_file('$file', $((at % size)), $length, false)
			) to stdout (format binary);" | tail -c +26 | head -c -2 |
			as_user dd of="$directory/$file" bs=1M seek=$((at % size)) oflag=seek_bytes \
				conv=notrunc,fsync status=none
	done
	sync "$directory/pg_wal"
}

checkpointed_there() {
	[[ $(there rewind psql -AtXqw -c "select timeline_id from pg_control_checkpoint()") == "$1" ]]
}

rewind() {
	local site=$1 shared=$2 end size settings timeline saved commits checkpointed rewind flushed
	must identify_there
	must there rewind psql -Xqw -c ''
	# pg_rewind learns the primary's timeline from the checkpoint that Patroni makes there.
	IFS='|' read -r _ timeline _ <<<"$(identify_there)"
	within 600 checkpointed_there "$timeline" || fail "the primary at $site makes no checkpoint"
	{ IFS='|' read -r end size settings && IFS='|' read -r _ timeline _; } <<<"$(sql <<<"
		select pg_last_wal_replay_lsn() - '0/0', (pg_control_init()).bytes_per_wal_segment,
			current_setting('config_file');
		IDENTIFY_SYSTEM;")"
	saved=$directory.saved-$timeline-$end
	commits=$(save_log "$saved" "$shared" "$end" "$timeline" "$size")
	keep_config "$directory" "$saved"
	flushed=$(flush_there)
	pause
	checkpointed=$(pg_controldata "$directory" | sed -n "s/^Latest checkpoint's TimeLineID: *//p")
	rewind=(there rewind pg_rewind -D "$directory" --source-server dbname=postgres)
	((checkpointed != timeline)) || must "${rewind[@]}" --dry-run
	touch "$unfinished" && sync -f "$unfinished"
	# The same goes for this copy, which may have crashed before its first checkpoint.
	if ((checkpointed != timeline)); then
		rm "$directory/standby.signal"
		must as_user postgres --single -D "$directory" -c wal_keep_size=1TB -c archive_mode=off \
			-c "config_file=$settings" template1 </dev/null
	fi
	must "${rewind[@]}"
	complete_log "$flushed" "$size"
	keep_config "$saved" "$directory"
	start_following "$site"
	echo "{\"saved\": \"$saved\", \"transactions\": $commits}"
}

start_following() {
	mark_standby
	rm -f "$unfinished"
	stand_by_for "$1"
	within 30 running || fail "Patroni does not start PostgreSQL; see the log of Patroni"
}

# The old copy stays in place until the new one is complete.
seed() {
	local new=$directory.seeding saved system
	must identify_there
	IFS='|' read -r system _ <<<"$(identify_there)"
	rest 3 "$url/patroni" || fail "Patroni at $url does not answer: $answer"
	# Patroni exits if the data directory does not match the identifier in etcd.
	[[ $answer != *database_system_identifier* || $answer == *"\"$system\""* ]] ||
		fail "this Patroni cluster has another database; stop Patroni, type patronictl remove," \
			"move $directory away, and start Patroni as a standby cluster"
	rm -rf "$new"
	trap 'rm -rf "$directory.seeding"' EXIT
	must there replication pg_basebackup -w -D "$new" --checkpoint fast
	as_user touch "$new/standby.signal"
	pause
	if [[ -e $directory ]] && ! rmdir "$directory" 2>/dev/null; then
		keep_config "$directory" "$new"
		saved=$directory.saved-$(date -u +%Y%m%dT%H%M%SZ)
		mv -T "$directory" "$saved"
	fi
	mv -T "$new" "$directory"
	start_following "$1"
	echo "{${saved:+\"saved\": \"$saved\"}}"
}

case ${1:-} in
position | start | demote | promote | follow | detach | synchronize | rewind | seed) "$@" ;;
*) fail "there is no action ${1:-}" ;;
esac
