#!/bin/bash
# The data driver for PostgreSQL 14 and later, with one server at each site.
# The agent has this file built in. docs/data-drivers.md has the contract.
set -euo pipefail
shopt -s inherit_errexit

fail() {
	echo "$*" >&2
	exit 1
}

directory=${TIERCE_PARAM_directory:-}
directory=${directory%/}
[[ $directory == /* ]] || fail "params.directory must be the absolute path of the data directory"
user=${TIERCE_PARAM_user:-postgres}
log=${TIERCE_PARAM_log:-$directory.log}
config=${TIERCE_PARAM_config_file:-}
version=
if [[ $directory =~ ^/var/lib/postgresql/([0-9]+)/([^/]+)$ ]]; then
	version=${BASH_REMATCH[1]}
	debian=/etc/postgresql/$version/${BASH_REMATCH[2]}/postgresql.conf
	[[ -n $config || ! -e $debian ]] || config=$debian
fi
[[ ! -r $directory/PG_VERSION ]] || read -r version <"$directory/PG_VERSION" || true
for bin in /usr/lib/postgresql/${version:-*}/bin /usr/pgsql-${version:-*}/bin; do
	[[ ! -d $bin ]] || PATH=$bin:$PATH
done
PATH=${TIERCE_PARAM_programs:+$TIERCE_PARAM_programs:}$PATH
# While this file exists, the data directory is half rewound or half replaced. A rewind writes into
# it where the site's own configuration files are.
unfinished=$directory.unfinished
# A history file with this word only keeps PostgreSQL from choosing its number.
placeholder="reserved by tierce"
readonly NO_TICKET="synchronous_standby_names = 'FIRST 1 (\"no-ticket\")'"
export PGCONNECT_TIMEOUT=2
cd /

# Only root can change the user. Any other user must own the data directory.
as_user() {
	if ((EUID)); then "$@"; else setpriv --reuid "$user" --regid "$user" --init-groups "$@"; fi
}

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
	as_user psql -AtXqw -v ON_ERROR_STOP=1 -h "${lock[4]:-}" -p "${lock[3]:-}" \
		"dbname=postgres replication=database options='-c statement_timeout=0'"
}

# The same at the site in TIERCE_ADDRESS. The argument is added to the connection string.
sql_there() { as_user psql -AtXqw -v ON_ERROR_STOP=1 "$TIERCE_ADDRESS $1"; }

# SQL that waits until a condition holds.
until_sql() {
	echo "do \$\$ begin while not ($1) loop
		perform pg_sleep(0.003), pg_stat_clear_snapshot(); end loop; end \$\$;"
}

# Fails with the first error in a program's output.
fail_with() { fail "$(grep -m 1 -i -E 'error|fatal' <<<"$1" || echo "$1")"; }

must() {
	local said
	said=$("$@" 2>&1) || fail_with "$said"
}

# The server's last fatal error since this program began. Refused clients do not count.
[[ ${1:-} == position ]] || logged=$(stat -c %s "$log" 2>/dev/null || echo 0)
last_complaint() {
	tail -c "+$((logged + 1))" "$log" 2>/dev/null | grep -o -E '(FATAL|PANIC): .*' |
		grep -v 'the database system is' | tail -n 1 | grep . || echo "see $log"
}

milliseconds() { now=$((${EPOCHREALTIME/[.,]/} / 1000)); }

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
			when standby then case when pg_is_wal_replay_paused() then 'its replay is paused; '
				'see the log of PostgreSQL, then: select pg_wal_replay_resume()' end
			when current_setting('default_transaction_read_only')::bool
			then 'default_transaction_read_only is on, so clients cannot write'
			when names <> '' and current_setting('synchronous_commit') in ('off', 'local')
			then 'synchronous_commit is not on, so a failover can lose acknowledged writes' end,
		'upstream', substring(conninfo from ' fallback_application_name=(\S+)$'),
		'streaming', exists (select from pg_stat_wal_receiver where status = 'streaming')))
	from (select pg_is_in_recovery() standby, current_setting('primary_conninfo') conninfo,
		current_setting('synchronous_standby_names') names) server;
	IDENTIFY_SYSTEM;"

position() {
	local said role offset more system timeline
	[[ -d $directory || -e $unfinished ]] ||
		fail "$directory does not exist; for a new standby, create it empty"
	if ! running; then
		# Only a new copy cures a rewind that was interrupted. Its own writes are saved by then.
		[[ ! -e $unfinished && -n $(ls -A "$directory") ]] && role=stopped || role=empty
		echo "{\"role\": \"$role\"}"
		return
	fi
	[[ ! -e $unfinished ]] || fail "a server runs in $directory, which is half rewound: stop it"
	# The state before the query counts, because the server may become ready meanwhile.
	read_lock
	if ! said=$(sql <<<"$POSITION" 2>&1); then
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
# standby after any crash or reboot, whoever starts it (D3).
mark_standby() { as_user touch "$directory/standby.signal" && sync "$directory"; }

start() {
	local options file files=("$directory"/pg_wal/*.history) n
	running && return
	mark_standby
	rm -f "$directory/postmaster.pid"
	# If somebody promotes the standby by hand, its commits wait for ever. So none is acknowledged.
	grep -qxF "$NO_TICKET" <(tail -n 1 "$directory/postgresql.auto.conf") ||
		as_user tee -a "$directory/postgresql.auto.conf" >/dev/null <<<"$NO_TICKET"
	# A promotion that did not finish leaves placeholders, which PostgreSQL would try to follow.
	for ((n = ${#files[@]} - 1; n >= 0; n--)); do
		file=${files[n]}
		grep -qs "$placeholder" "$file" || break
		rm "$file"
	done
	options="-c hot_standby=on -c wal_log_hints=on -c wal_retrieve_retry_interval=1s"
	options+=" -c wal_receiver_timeout=5s -c wal_keep_size=${TIERCE_PARAM_wal_keep_size:-1GB}"
	options+=" -c recovery_init_sync_method=syncfs"
	must as_user pg_ctl start -W -D "$directory" -l "$log" \
		-o "$options${config:+ -c config_file=\"$config\"}"
	# A long recovery goes on after this, and `position` says "starting".
	for ((n = 0; n < 200; n++)); do
		sleep 0.01
		read_lock
		[[ ${lock[7]:-} != ready* ]] || return 0
	done
	running || fail "PostgreSQL does not start: $(last_complaint)"
}

# Tries a clean shutdown for half of the time. The server stays down; the agent starts it again.
demote() {
	local begun signal share
	milliseconds && begun=$now
	read_lock
	for signal in INT:50 QUIT:70 KILL:95; do
		running || break
		share=${signal#*:}
		[[ $signal != INT* || " ${pids[*]} " != *" ${lock[0]:-} "* ]] || pids=("${lock[0]}")
		kill -s "${signal%:*}" "${pids[@]}" 2>/dev/null || true
		while running && milliseconds && ((now - begun < TIERCE_TIMEOUT_MS * share / 100)); do
			sleep 0.005
		done
	done
	! running || fail "PostgreSQL does not stop: processes ${pids[*]}"
	[[ -e $directory/standby.signal || ! -e $directory/PG_VERSION ]] || mark_standby || true
}

# PostgreSQL takes the first free number for its new timeline. The ledger's number is greater if
# this copy has never seen the last primary.
promote() {
	local wanted=$1 now_on=$1 n file
	# Mostly the copy knows the timeline before, and clients need not wait for this query.
	printf -v file '%s/pg_wal/%08X.history' "$directory" $((wanted - 1))
	[[ -e $file ]] || IFS='|' read -r _ now_on _ <<<"$(sql <<<"IDENTIFY_SYSTEM;")"
	for ((n = now_on + 1; n < wanted; n++)); do
		printf -v file '%s/pg_wal/%08X.history' "$directory" "$n"
		[[ -e $file ]] ||
			printf '%s\t0/0\t%s\n' "$now_on" "$placeholder" | as_user tee "$file" >/dev/null
	done
	must sql <<<"select pg_promote(false); $(until_sql 'not pg_is_in_recovery()')"
	mark_standby
	IFS='|' read -r _ now_on _ <<<"$(sql <<<"IDENTIFY_SYSTEM;")"
	[[ $now_on == "$wanted" ]] || fail "PostgreSQL has chosen timeline $now_on instead of $wanted"
}

# The value of primary_conninfo for following a site, quoted for SQL and for a configuration file.
# Its last word is unused by PostgreSQL, and tells `position` the site.
conninfo() {
	local text="$TIERCE_ADDRESS connect_timeout=3 options='-c wal_sender_timeout=5s'"
	text+=" application_name=$TIERCE_SITE fallback_application_name=$1"
	echo "'${text//\'/\'\'}'"
}

follow() {
	local n
	must sql <<<"alter system set primary_conninfo = $(conninfo "$1");
		alter system set primary_slot_name = ''; select pg_reload_conf();"
	for ((n = 0; n < 15; n++)); do
		sleep 0.1
		[[ $(sql <<<"select status from pg_stat_wal_receiver;") != streaming ]] || return 0
	done
	must sql_there replication=true <<<"IDENTIFY_SYSTEM;"
	fail "it receives no log from $1: $(last_complaint)"
}

detach() {
	must sql <<<"alter system set primary_conninfo = ''; select pg_reload_conf();
		select pg_wal_replay_resume(), pg_sleep(0.01); $(until_sql "$REPLAYED_ALL")"
}

# A reload takes effect some time later. A commit that is seen waiting proves that it has.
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
	{ pg_waldump -p "$saved" -t "$timeline" -s "$from" -e "$to" -r Transaction 2>/dev/null || true; } |
		grep -c 'desc: COMMIT' || true
}

# Keeps this site's own configuration files, which a copy from the primary would replace.
keep_config() { find "$1" -maxdepth 1 -name '*.conf' -exec cp -p -t "$2" {} +; }

# Prints the primary's timeline, and an offset up to which its log is on disk. The commit puts that
# offset beyond every record so far, even if the primary is idle.
flush_there() {
	sql_there dbname=postgres <<<"set synchronous_commit = local;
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
		sql_there dbname=postgres <<<"copy (
			select pg_read_binary_file('$file', $((at % size)), $length, false)
			) to stdout (format binary);" | tail -c +26 | head -c -2 |
			as_user dd of="$directory/$file" bs=1M seek=$((at % size)) oflag=seek_bytes \
				conv=notrunc,fsync status=none
	done
	sync "$directory/pg_wal"
}

# Ends a rewind or a seed.
finish() {
	mark_standby
	printf "primary_conninfo = %s\nprimary_slot_name = ''\n" "$(conninfo "$1")" |
		as_user tee -a "$directory/postgresql.auto.conf" >/dev/null
	sync "$directory"/*.conf "${directory%/*}/"
	rm "$unfinished"
	start
}

rewind() {
	local site=$1 shared=$2 end size timeline saved commits checkpointed said flushed
	# pg_rewind learns the primary's timeline from its last checkpoint.
	must sql_there dbname=postgres <<<"checkpoint;"
	{ IFS='|' read -r end size && IFS='|' read -r _ timeline _; } <<<"$(sql <<<"
		select pg_last_wal_replay_lsn() - '0/0', (pg_control_init()).bytes_per_wal_segment;
		IDENTIFY_SYSTEM;")"
	saved=$directory.saved-$timeline-$end
	commits=$(save_log "$saved" "$shared" "$end" "$timeline" "$size")
	keep_config "$directory" "$saved"
	flushed=$(flush_there)
	must as_user pg_ctl stop -m fast -t 600 -D "$directory"
	checkpointed=$(pg_controldata "$directory" | sed -n "s/^Latest checkpoint's TimeLineID: *//p")
	echo "$saved" >"$unfinished"
	sync -f "$unfinished"
	# The same goes for this copy, which may have crashed before its first checkpoint.
	if ((checkpointed != timeline)); then
		rm "$directory/standby.signal"
		must as_user postgres --single -D "$directory" -c wal_keep_size=1TB -c archive_mode=off \
			-c wal_log_hints=on -c recovery_init_sync_method=syncfs \
			${config:+-c "config_file=$config"} template1 </dev/null
	fi
	if ! said=$(as_user pg_rewind -D "$directory" --no-sync --progress \
		--source-server "$TIERCE_ADDRESS dbname=postgres" 2>&1); then
		# It says how much it will copy before it changes anything.
		[[ $said == *"need to copy"* || $checkpointed != "$timeline" ]] || rm "$unfinished"
		fail_with "$said"
	fi
	complete_log "$flushed" "$size"
	keep_config "$saved" "$directory"
	# One call for each file system is much faster than one for each file.
	sync -f "$directory" "$directory/pg_wal"
	find "$directory/pg_tblspc" -mindepth 1 -maxdepth 1 -exec sync -f {} +
	finish "$site"
	echo "{\"saved\": \"$saved\", \"transactions\": $commits}"
}

# The old copy stays in place until the new one is complete.
seed() {
	local new=$directory.seeding own saved
	rm -rf "$new"
	trap 'rm -rf "$directory.seeding"' EXIT
	must as_user pg_basebackup -w -d "$TIERCE_ADDRESS" -D "$new" --checkpoint fast
	TIERCE_TIMEOUT_MS=60000 demote
	touch "$unfinished"
	sync -f "$unfinished"
	if [[ -e $directory ]] && ! rmdir "$directory" 2>/dev/null; then
		own=$(<"$unfinished")
		[[ -d $own ]] || own=$directory
		keep_config "$own" "$new"
		saved=$directory.saved-$(date -u +%Y%m%dT%H%M%SZ)
		mv -T "$directory" "$saved"
	fi
	mv -T "$new" "$directory"
	finish "$1"
	echo "{${saved:+\"saved\": \"$saved\"}}"
}

case ${1:-} in
position | start | demote | promote | follow | detach | synchronize | rewind | seed) "$@" ;;
*) fail "there is no action ${1:-}" ;;
esac
