# shellcheck shell=bash
# What the drivers postgresql and patroni have in common. Each of them defines these:
#   there USER PROGRAM...  runs a client for the site in TIERCE_ADDRESS, as replication or rewind
#   checkpoint_there       returns when that site has a checkpoint on its present timeline
#   halt                   stops the server, which stays down; it may move `directory`
#   start_following SITE   starts the server after a rewind or a seed
# shellcheck source=site-agent/data/drivers/lib/common.sh
declare -F fail >/dev/null || source "${BASH_SOURCE[0]%/*}/common.sh"

read_directory ""
user=${TIERCE_PARAM_user:-postgres} programs="postgres postmaster" directory_option="-D "
# Each start removes the statistics file, and only a clean shutdown writes it.
has_shut_down() { [[ ! -e $directory/postmaster.pid && -e $directory/pg_stat/pgstat.stat ]]; }
read_secret "${TIERCE_PARAM_curl_config:-}"
drop_privileges "$@"

version=
[[ ! $directory =~ ^/var/lib/postgresql/([0-9]+)/[^/]+$ ]] || version=${BASH_REMATCH[1]}
[[ ! -r $directory/PG_VERSION ]] || read -r version <"$directory/PG_VERSION" || true
[[ $version =~ ^[0-9]+$ ]] || version=
for bin in /usr/lib/postgresql/${version:-*}/bin /usr/pgsql-${version:-*}/bin; do
	[[ ! -d $bin ]] || PATH=$bin:$PATH
done
PATH=${TIERCE_PARAM_programs:+$TIERCE_PARAM_programs:}$PATH
# The data directory's usual place. The files and folders beside it are named after it.
home=$directory
# While this file exists, the data directory is half rewound or half replaced. A rewind writes into
# it where the site's own configuration files are.
unfinished=$home.unfinished
# A history file with this word only keeps PostgreSQL from choosing its number.
placeholder="reserved by tierce"
export PGCONNECT_TIMEOUT=2
# PostgreSQL would cut the name by which the primary knows a standby.
((${#TIERCE_SITE} < 64)) || fail "PostgreSQL allows 63 bytes for $TIERCE_SITE; shorten the name"

# Sets `lock` to the lines of postmaster.pid: 0 process, 3 port, 4 socket, 7 state.
read_lock() {
	lock=()
	mapfile -t lock 2>/dev/null <"$directory/postmaster.pid" || true
}

# A function or an operator of a plain role must not take the place of a built-in one.
readonly SESSION="dbname=postgres options='-c search_path=pg_catalog -c statement_timeout=0'"

# Runs the SQL on standard input. A replication connection does not count against max_connections.
sql() {
	read_lock
	psql -AtXqw -v ON_ERROR_STOP=1 -h "${lock[4]:-}" -p "${lock[3]:-}" "$@" \
		"$SESSION replication=database"
}

# The connection string for the site in TIERCE_ADDRESS. Without keepalives, a transfer from a
# primary that has lost its power would wait for hours.
peer="keepalives_idle=3 keepalives_interval=2 tcp_user_timeout=20000"

sql_there() { there rewind psql -AtXqw -v ON_ERROR_STOP=1 "$peer $SESSION"; }
identify_there() { there replication psql -AtXqw -c IDENTIFY_SYSTEM "$peer replication=true"; }

# SQL that waits until a condition holds.
until_sql() {
	echo "do \$\$ begin while not ($1) loop
		perform pg_sleep(0.003), pg_stat_clear_snapshot(); end loop; end \$\$;"
}

# ----- position ----------------------------------------------------------------------------

readonly REPLAYED_ALL="not exists (select from pg_stat_wal_receiver) and exists (
	select from pg_stat_activity
	where backend_type = 'startup' and wait_event = 'RecoveryRetrieveRetryInterval')"

# A copy that is being seeded needs two senders. The queries of this driver need up to four.
readonly SENDERS=$((2 * ${#others[@]} + 4))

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
			from pg_stat_replication where state = 'streaming' and replay_lsn <= sent_lsn
			and application_name = any(string_to_array('${TIERCE_SITES:-}', ' '))),
		'synchronous', case when names ~ '^(FIRST \d+ \(\".*\"\))?$'
			then (select json_agg(m[1]) from regexp_matches(names, '\"([^\"]+)\"', 'g') m)
			else '[\"set-by-hand\"]' end,
		'problem', case
			when :'problem' <> '' then :'problem'
			when current_setting('max_wal_senders')::int < $SENDERS
			then 'max_wal_senders must be at least $SENDERS; raise it at the standbys first'
			when ${#others[@]} > 0 and current_setting('listen_addresses') in ('', 'localhost')
			then 'listen_addresses lets no other copy connect; change it, and stop the server'
			when ahead is not null and not standby
			then ahead || ' has log that this primary never wrote; reseed that copy'
			when standby then case when pg_is_wal_replay_paused() then 'its replay is paused; '
				'see the log of PostgreSQL, then: select pg_wal_replay_resume()' end
			when current_setting('default_transaction_read_only')::bool
			then 'default_transaction_read_only is on, so clients cannot write'
			when names <> '' and (current_setting('synchronous_commit') in ('off', 'local')
				or exists (select from pg_db_role_setting, unnest(setconfig) setting
					where setting ~* '^synchronous_commit=(off|local|false|no|0)$'))
			then 'synchronous_commit is not on, so a failover can lose acknowledged writes' end,
		'upstream', :upstream,
		'streaming', exists (select from pg_stat_wal_receiver where status = 'streaming')))
	from (select pg_is_in_recovery() standby, current_setting('primary_conninfo') conninfo,
		current_setting('synchronous_standby_names') names,
		(select min(application_name) from pg_stat_replication
			where state = 'streaming' and replay_lsn > sent_lsn) ahead) server;
	IDENTIFY_SYSTEM;"

# The arguments are SQL for the site that the server follows, and a problem that the driver knows.
observe() {
	local said role offset more system timeline
	if ! running; then
		# Only a new copy cures a rewind that was interrupted. Its own writes are saved by then.
		[[ ! -e $unfinished && -n $(ls -A "$directory") ]] && role=stopped || role=empty
		echo "{\"role\": \"$role\"}"
		return
	fi
	[[ ! -e $unfinished ]] || fail "a server runs in $directory, which is half rewound: stop it"
	# The state before the query counts, because the server may become ready meanwhile.
	read_lock
	if ! said=$(sql -v "upstream=$1" -v "problem=$2" <<<"$POSITION" 2>&1); then
		# A crash recovery in single-user mode has a negative process number.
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

# ----- changing the role -------------------------------------------------------------------

# Replaces a file by standard input. After a loss of power, a file that was written in place can
# end with zeros, and PostgreSQL would not start.
put() {
	# Some callers run without errexit, and a full disk must not shorten the file.
	(umask 077 && dd of="$1.tierce" conv=fsync status=none) || return
	[[ ! -e $1 ]] || chmod --reference "$1" "$1.tierce"
	mv "$1.tierce" "$1"
	sync "${1%/*}"
}

add_settings() {
	local file=$directory/postgresql.auto.conf old=
	[[ ! -e $file ]] || old=$(cat "$file") || return
	printf '%s\n' "$old" "$@" | put "$file"
}

# PostgreSQL reads this file only when it starts. So a primary can have it, and then comes back as a
# standby after any crash or reboot, whoever starts it (D3).
mark_standby() { touch "$directory/standby.signal" && sync "$directory"; }

# If somebody promotes a standby by hand, its commits wait for ever. So none is acknowledged.
readonly NO_TICKET="synchronous_standby_names = 'FIRST 1 (\"no-ticket\")'"

# Sets that for a server that does not run.
forbid_commits() {
	[[ $(tail -n 1 "$directory/postgresql.auto.conf") == "$NO_TICKET" ]] ||
		add_settings "$NO_TICKET"
}

# A promotion that did not finish leaves placeholders, which PostgreSQL would try to follow.
remove_placeholders() {
	local files=("$directory"/pg_wal/*.history) n
	for ((n = ${#files[@]} - 1; n >= 0; n--)); do
		grep -qs "$placeholder" "${files[n]}" || break
		rm "${files[n]}"
	done
}

# Stops the server within so many milliseconds since `begun`. A clean shutdown gets half of them.
stop() {
	local signal share
	read_lock
	for signal in INT:50 QUIT:70 KILL:95; do
		running || return 0
		share=${signal#*:}
		[[ $signal != INT* || " ${pids[*]} " != *" ${lock[0]:-} "* ]] || pids=("${lock[0]}")
		signal_server "${signal%:*}"
		while sleep 0.005; do
			running || return 0
			milliseconds
			((now - begun < $1 * share / 100)) || break
		done
	done
	fail "PostgreSQL does not stop: processes ${pids[*]}"
}

# pg_rewind needs a clean shutdown, and a seed does not wait long for one.
patience=60000
stop_patiently() {
	milliseconds && begun=$now
	stop "$patience"
}

# The server stays down, or comes back as a standby. The second stop ends one that Patroni has
# started without the mark.
demote() {
	milliseconds && begun=$now
	stop "$TIERCE_TIMEOUT_MS"
	if [[ ! -e $directory/standby.signal && -e $directory/PG_VERSION ]]; then
		mark_standby || true
		demotes_in_cgroup=false
		stop "$TIERCE_TIMEOUT_MS"
	fi
}

# PostgreSQL takes the first free number for its new timeline. The ledger's number is greater if
# this copy has never seen the last primary.
reserve_timelines() {
	local wanted=$1 now_on=$1 n file
	# Mostly the copy knows the timeline before, and clients need not wait for this query.
	printf -v file '%s/pg_wal/%08X.history' "$directory" $((wanted - 1))
	[[ -e $file ]] || IFS='|' read -r _ now_on _ <<<"$(sql <<<"IDENTIFY_SYSTEM;")"
	require_numbers "$now_on"
	for ((n = now_on + 1; n < wanted; n++)); do
		printf -v file '%s/pg_wal/%08X.history' "$directory" "$n"
		[[ -e $file ]] ||
			printf '%s\t0/0\t%s\n' "$now_on" "$placeholder" | put "$file"
	done
}

must_be_on() {
	local now_on
	IFS='|' read -r _ now_on _ <<<"$(sql <<<"IDENTIFY_SYSTEM;")"
	[[ $now_on == "$1" ]] || fail "PostgreSQL has chosen timeline $now_on instead of $1"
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

# ----- rejoining ---------------------------------------------------------------------------

# Copies the log between two offsets into a folder, and prints how many commits it has.
save_log() {
	local saved=$1 from=$2 to=$3 timeline=$4 size=$5 segment name files
	[[ -d $saved ]] || mkdir -m 700 "$saved"
	for ((segment = from / size; segment <= (to - 1) / size; segment++)); do
		printf -v name '%08X%08X' $((segment * size >> 32)) $((segment % ((1 << 32) / size)))
		files=("$directory"/pg_wal/????????"$name")
		[[ -e ${files[0]} ]] || fail "the log since the fork is gone, so it must be reseeded"
		if ! cp "${files[@]}" "$saved"; then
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
	sql_there <<<"set synchronous_commit = local;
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
	[[ $timeline =~ ^[0-9A-F]{8}$ ]] || fail "the primary has sent an invalid timeline"
	last=${last#*|}
	require_numbers "$at" "$last"
	for (( ; at < last; at += length)); do
		length=$((size - at % size))
		((at + length <= last)) || length=$((last - at))
		printf -v file 'pg_wal/%s%08X%08X' "$timeline" $((at >> 32)) $((at % (1 << 32) / size))
		(umask 077 && truncate -s "$size" "$directory/$file")
		# COPY puts 25 bytes before the value, and 2 after it.
		sql_there <<<"copy (
			select pg_read_binary_file('$file', $((at % size)), $length, false)
			) to stdout (format binary);" | tail -c +26 | head -c -2 |
			dd of="$directory/$file" bs=1M seek=$((at % size)) oflag=seek_bytes \
				conv=notrunc status=none
	done
}

# Ends a rewind or a seed. The copy is complete, so a failed start must not hide where the old one
# is. The agent repeats the start.
finish() {
	mark_standby
	sync "$directory"/*.conf "${directory%/*}/"
	rm "$unfinished"
	(start_following "$1") >&2 || true
}

rewind() {
	local site=$1 shared=$2 end size settings timeline saved commits flushed checkpointed said
	# pg_rewind learns the primary's timeline from its last checkpoint.
	checkpoint_there
	{ IFS='|' read -r end size settings && IFS='|' read -r _ timeline _; } <<<"$(sql <<<"
		select pg_last_wal_replay_lsn() - '0/0', (pg_control_init()).bytes_per_wal_segment,
			current_setting('config_file');
		IDENTIFY_SYSTEM;")"
	require_numbers "$end" "$size" "$timeline"
	saved=$home.saved-$timeline-$end
	commits=$(save_log "$saved" "$shared" "$end" "$timeline" "$size")
	keep_config "$directory" "$saved"
	flushed=$(flush_there)
	patience=1200000 halt
	checkpointed=$(pg_controldata "$directory" | sed -n "s/^Latest checkpoint's TimeLineID: *//p")
	require_numbers "$checkpointed"
	echo "$saved" >"$unfinished"
	sync -f "$unfinished"
	# The same goes for this copy, which may have crashed before its first checkpoint.
	if ((checkpointed != timeline)); then
		rm "$directory/standby.signal"
		must postgres --single -D "$directory" -c wal_keep_size=1TB -c archive_mode=off \
			-c wal_log_hints=on -c recovery_init_sync_method=syncfs \
			-c "config_file=${settings/#"$home/"/"$directory/"}" template1 </dev/null
	fi
	if ! said=$(there rewind pg_rewind -D "$directory" --no-sync --progress \
		--source-server "$peer dbname=postgres" 2>&1); then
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
	tell_saved "$saved" "$commits"
}

# The old copy stays in place until the new one is complete. The arguments are the site, and perhaps
# a function that prepares the new copy.
replace() {
	local new=$home.seeding own saved
	rm -rf "$new"
	trap 'rm -rf "$home.seeding"' EXIT
	must there replication pg_basebackup -w -d "$peer" -D "$new" --checkpoint fast
	"${2:-true}" "$new"
	touch "$new/standby.signal"
	halt
	touch "$unfinished"
	sync -f "$unfinished"
	if [[ -e $directory ]] && ! rmdir "$directory" 2>/dev/null; then
		own=$(<"$unfinished")
		[[ -d $own ]] || own=$directory
		keep_config "$own" "$new"
		saved=$home.saved-$(date -u +%Y%m%dT%H%M%SZ)
		mv -T "$directory" "$saved"
	fi
	mv -T "$new" "$directory"
	finish "$1"
	tell_saved "${saved:-}"
}
