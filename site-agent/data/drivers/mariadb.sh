#!/bin/bash
# The data driver for MariaDB 10.11, with one server at each site.
#
# An offset is the sequence number of a GTID. The one row of the table tierce.copy has the identity
# of the database and its timeline. The first transaction of each timeline updates that row.
# shellcheck source=site-agent/data/drivers/lib/common.sh
declare -F fail >/dev/null || source "${BASH_SOURCE[0]%/*}/lib/common.sh"

read_directory ""
user=${TIERCE_PARAM_user:-mysql} programs="mariadbd mysqld" directory_option=--datadir=
socket=${TIERCE_PARAM_socket:-/run/mysqld/mysqld.sock}
log=${TIERCE_PARAM_log:-$directory.log}
credentials=${TIERCE_PARAM_credentials:-/etc/mysql/tierce.cnf}
defaults=(${TIERCE_PARAM_config_file:+"--defaults-file=$TIERCE_PARAM_config_file"})
# While this file is missing, the server has not been promoted since the driver started it.
promoted=$directory/tierce.promoted
# What `first_log` printed at the last promotion.
known_log=$directory/tierce.first-log
PATH=$PATH:/usr/sbin

# ----- talking to a server -----------------------------------------------------------------

readonly SESSION="set max_statement_time = 0, tx_read_only = 0, autocommit = 1, sql_mode = ''"

# Runs the SQL on standard input. Errors do not repeat the statement, which may have a password.
sql() {
	mariadb --no-defaults --socket "$socket" --user "$user" --init-command "$SESSION" \
		--batch --skip-print-query-on-error "${@:---skip-column-names}"
}

# Runs a client program against the site in TIERCE_ADDRESS.
there() { "$1" --defaults-file=<(echo "$secret") --protocol tcp -h "$host" -P "$port" "${@:2}"; }
sql_there() { there mariadb --connect-timeout 3 --skip-print-query-on-error -BNe "$1"; }

read_address() {
	[[ $TIERCE_ADDRESS =~ ^([[:alnum:]._-]+|\[([[:xdigit:]:]+)\])(:([0-9]+))?$ ]] ||
		fail "the value in sites must be HOST or HOST:PORT"
	host=${BASH_REMATCH[2]:-${BASH_REMATCH[1]}} port=${BASH_REMATCH[4]:-3306}
	[[ $secret ]] || fail "$credentials must be a file with the password, in a folder of root"
}

# Sets `is` to the columns and status variables that the SQL prints. The values of several rows are
# joined by spaces. After a failure, `said` is the error.
#
# A value can quote a client's statement. In XML, no part of it can pass for another column. Only
# its first line counts.
declare -A is
look() {
	local line name value variable field=$'^\t<field name="([[:alnum:]_]+)"(>([^<]*))?'
	is=()
	said=$(sql --xml --unbuffered <<<"$1" 2>&1) || {
		said=${said##*</resultset>}
		said=$(grep -m 1 -o 'ERROR [0-9].*' <<<"$said" || echo "$said")
		return 1
	}
	while IFS= read -r line; do
		[[ $line =~ $field ]] || continue
		name=${BASH_REMATCH[1]} value=${BASH_REMATCH[3]}
		if [[ $value == *'&'* ]]; then
			value=${value//&lt;/<} value=${value//&gt;/>} value=${value//&quot;/\"}
			value=${value//&amp;/\&}
		fi
		case $name in
		Variable_name) variable=${value#Rpl_semi_sync_} ;;
		Value) is[$variable]=$value ;;
		*) is[$name]=${is[$name]+${is[$name]} }$value ;;
		esac
	done <<<"$said"
	[[ ${is[identity]:-} =~ ^[[:xdigit:]-]+$ ]] || fail "the table tierce.copy must have one row"
	for name in timeline began read_only committing caught_up slow semi_sync \
		master_{clients,no_times,no_tx}; do
		require_numbers "${is[$name]:-}"
	done
	for name in logged applied Gtid_IO_Pos; do
		[[ ${is[$name]:-} != *[^0-9,\ -]* ]] || fail "the server has sent an invalid GTID"
	done
}

# Sets `option` to the server's configuration files, as the next start reads them.
declare -A option
read_options() {
	local name value
	while IFS='=' read -r name value; do
		name=${name#--}
		[[ -z $name ]] || option[${name//-/_}]=${value:-ON}
	done < <(my_print_defaults "${defaults[@]}" --mysqld)
}

# SQL for the sequence number in a GTID position.
number() { echo "cast(concat(0, substring_index($1, '-', -1)) as unsigned)"; }

# ----- position ----------------------------------------------------------------------------

readonly OTHER_SESSIONS="information_schema.processlist where id <> connection_id()"
readonly WAITING="state like 'Waiting for semi-sync ACK%'"

# The order matters. Each value is read before those that must not be older than it.
readonly STATE="show all slaves status; show master status;
	select @@log_bin_basename log, concat(@@replicate_do_db, @@replicate_ignore_db,
		@@replicate_do_table, @@replicate_ignore_table, @@replicate_wild_do_table,
		@@replicate_wild_ignore_table, @@replicate_rewrite_db) filter;
	select @@read_only + 0 read_only, @@gtid_binlog_pos logged, @@gtid_slave_pos applied,
		is_used_lock('tierce') is not null locked;
	select count(if(state = 'Commit' or $WAITING, 1, null)) committing,
		count(if(state like 'Master has sent all binlog%', 1, null)) caught_up,
		coalesce(max(if($WAITING and time >= 5, query_id, 0)), 0) slow from $OTHER_SESSIONS;
	select identity, timeline, began, server, proof, @@server_id me, @@datadir datadir,
		@@rpl_semi_sync_master_enabled semi_sync,
		@@rpl_semi_sync_master_wait_no_slave and @@rpl_semi_sync_master_timeout >= 1e12
			and @@rpl_semi_sync_master_wait_point = 'AFTER_SYNC' patient
		from tierce.copy;
	show global status like 'Rpl\_semi\_sync\_%';"

readonly PROBLEM="select coalesce(case
	when not (@@log_bin and @@log_slave_updates and @@gtid_strict_mode)
	then 'log_bin, log_slave_updates and gtid_strict_mode must be on; see 90-tierce.cnf'
	when @@sync_binlog <> 1 or @@sync_relay_log <> 1 or @@innodb_flush_log_at_trx_commit in (0, 2)
	then 'sync_binlog, sync_relay_log and innodb_flush_log_at_trx_commit must be 1'
	when @@relay_log_recovery then 'relay_log_recovery must be off: it drops acknowledged writes'
	when not @@report_host <=> '${TIERCE_SITE:-}' then 'report_host must be ${TIERCE_SITE:-}'
	when @@gtid_binlog_pos like '%,%' then 'it has several GTID domains, and Tierce counts only one'
	when @@slave_parallel_threads then 'slave_parallel_threads must be 0: workers are read-only'
	when @@event_scheduler = 'ON' then 'event_scheduler must be off: events write on a standby'
	end, (select concat(user, '@', host, ' can write on a standby: revoke its READ_ONLY ADMIN')
		from mysql.global_priv where json_value(priv, '$.access') & 1 << 33
		and not (host = 'localhost' and user in ('root', '$user')) limit 1), '') problem;"

# The server counts each time that it stops waiting, and each commit that it has let go without an
# acknowledgement. `synchronize` commits these counts. While the table has the present ones, the
# standby has acknowledged that commit and every later one.
proof() { proof=${is[timeline]}-${is[master_no_times]}-${is[master_no_tx]}; }

# A filter leaves transactions out, but the positions still count them.
readonly FILTERED="remove its replicate_* and binlog_*_db filters, and restart it: they lose writes"
is_filtered() { [[ ${is[filter]}${is[Binlog_Do_DB]:-}${is[Binlog_Ignore_DB]:-} ]]; }

# Prints when the binary log number 1 was created, unless it has been purged.
first_log() { [[ ! -e ${is[log]}.000001 ]] || od -An -j4 -N4 -tx4 "${is[log]}.000001" 2>/dev/null; }

# RESET MASTER begins the sequence numbers again, so they no longer tell what a standby has.
was_reset() {
	local first
	[[ -e $known_log ]] && first=$(first_log) && [[ $first && $first != "$(<"$known_log")" ]]
}

# Sets `timeline`, `offset` and `written`. A transaction enters gtid_binlog_pos before it is on
# disk, and before its changes are visible.
locate() {
	local writer applied=$((10#0${is[applied]##*-}))
	timeline=${is[timeline]} written=$((10#0${is[logged]##*-}))
	IFS=- read -r _ writer _ <<<"${is[logged]}"
	# This may count too many. That is harmless at a primary, but a standby's offset may be final.
	offset=$((is[read_only] ? written : written - is[committing]))
	if [[ $writer == "${is[me]}" && ${is[server]} != "$writer" ]] &&
		((is[began] > 0 && written > is[began] && written > applied)); then
		# Somebody has written on this standby. No promotion has timeline 0.
		timeline=0 offset=$written
	elif was_reset; then
		timeline=0
	elif [[ ${is[Slave_SQL_Running]:-} == Yes ]] || ((applied > offset)); then
		offset=$applied
	fi
	((offset >= is[began])) || offset=${is[began]}
}

# Whether the standby is connected and keeps up. MariaDB itself notices a dead link only when TCP
# gives up. A standby that is still catching up would stall the commits, so it does not count yet.
standby_answers() {
	((is[semi_sync])) || return $((!is[caught_up]))
	[[ ${is[slow]} == 0 ]] || [[ -z $(sql <<<"do sleep(0.2);
		select id from $OTHER_SESSIONS and query_id = ${is[slow]} and $WAITING") ]]
}

position() {
	local role=standby more="" replicas="" site has=0 waits_for="" problem
	[[ -d $directory ]] || fail "$directory does not exist; for a new standby, create it empty"
	if ! look "$STATE show slave hosts; $PROBLEM"; then
		if ! running; then
			[[ -n $(ls -A "$directory") ]] && role=stopped || role=empty
		elif [[ $said == "ERROR 2002"* && ! -e $promoted ]]; then
			role=starting
		else
			fail "$said"
		fi
		echo "{\"role\": \"$role\"}"
		return
	fi
	[[ ${is[datadir]} -ef $directory ]] || fail "the server at $socket has another data directory"
	((is[read_only])) || role=primary
	locate
	proof
	problem=${is[problem]}
	read_options
	[[ ${option[read_only]:-} =~ ^(ON|on|1)$ && ${option[skip_slave_start]:-} =~ ^(ON|on|1)$ ]] ||
		problem="it would accept writes after a restart: install 90-tierce.cnf"
	! is_filtered || problem=$FILTERED
	! was_reset || problem="RESET MASTER has erased its position"
	if ((is[semi_sync])); then
		# No site has this name, so the ledger drops the standby, and `synchronize` runs again.
		waits_for=unproven
		if ((is[master_clients] > 1)); then
			problem="a replica outside of Tierce acknowledges commits; switch its semi-sync off"
		elif [[ ${is[patient]} == 1 && ${is[master_status]} == ON ]]; then
			[[ ${is[proof]} != "$proof" ]] || has=$offset
			[[ $role == primary && $has == 0 && ${is[locked]} == 0 ]] || waits_for=${others[0]}
		fi
	fi
	if [[ $role == primary ]]; then
		for site in "${others[@]}"; do
			[[ " ${is[Host]:-} " != *" $site "* ]] || replicas+=", \"$site\": $has"
		done
		standby_answers || replicas=
		more="\"written\": $written, \"replicas\": {${replicas#, }}"
	elif [[ -v is[Connection_name] ]]; then
		site=${is[Connection_name]}
		[[ $site =~ ^[[:alnum:]._-]+$ ]] || site=set-by-hand
		more="\"upstream\": \"$site\""
		! streaming || more+=', "streaming": true'
	fi
	printf '{"role": "%s", "system": "%s", "position": {"timeline": %s, "offset": %s}, ' \
		"$role" "${is[identity]}" "$timeline" "$offset"
	problem=${problem//[\\\"[:cntrl:]]/}
	echo "\"synchronous\": [${waits_for:+\"$waits_for\"}]${more:+, $more}" \
		"${problem:+, \"problem\": \"$problem\"}}"
}

streaming() {
	[[ ${is[Slave_IO_Running]}${is[Slave_SQL_Running]}${is[slave_status]} == YesYesON ]]
}

# ----- starting and stopping ---------------------------------------------------------------

# The server's last error since this program began.
[[ ${1:-} == position ]] || logged=$(stat -c %s "$log" 2>/dev/null || echo 0)
last_complaint() {
	tail -c "+$((logged + 1))" "$log" 2>/dev/null | grep -o '\[ERROR\] .*' | grep -v Aborting |
		tail -n 1 | grep . || echo "see $log"
}

# With init-rpl-role=SLAVE, crash recovery would cut commits from the log that a client may have
# seen acknowledged.
server() {
	exec "$@" mariadbd "${defaults[@]}" --user="$user" --datadir="$directory" --socket="$socket" \
		--log-error="$log" --read-only --transaction-read-only --skip-slave-start \
		--init-rpl-role=MASTER "${extra[@]}" </dev/null &>>"$log"
}

start_server() {
	local n extra=()
	running && return
	rm -f "$promoted"
	server setsid &
	# A long recovery goes on after this, and `position` says "starting".
	for ((n = 0; n < 40; n++)); do
		sleep 0.05
		kill -0 $! 2>/dev/null || fail "MariaDB does not start: $(last_complaint)"
		[[ ! -S $socket ]] || ! sql <<<"" 2>/dev/null || return 0
	done
}

readonly CLIENTS="$OTHER_SESSIONS and command not in ('Binlog Dump', 'Daemon')
	and user not in ('$user', 'system user', 'unauthenticated user')"

# SQL that ends all clients' connections, and waits until they are gone.
readonly END_CLIENTS="delimiter //
	begin not atomic
		declare continue handler for 1094 begin end;
		while exists (select 1 from $CLIENTS) do
			for client in (select id from $CLIENTS) do kill connection client.id; end for;
			do sleep(0.002);
		end while;
	end //
	delimiter ;"

# KILL ends a commit's wait for the standby, and the commit then succeeds. So no session is killed
# before the read lock proves that no commit is under way. If that takes too long, SIGKILL ends the
# commits without an answer to their clients. The lock `tierce` waits for this driver's own writes.
demote() {
	local begun client
	milliseconds && begun=$now
	running || return 0
	{
		sql <<<"do get_lock('tierce', 3600); select @@read_only and @@tx_read_only" | grep -qx 1 ||
			sql <<<"do get_lock('tierce', 3600); flush no_write_to_binlog tables with read lock;
				set global tx_read_only = 1;
				$END_CLIENTS
				set global read_only = 1;"
	} &>/dev/null &
	client=$!
	while kill -0 $client 2>/dev/null && milliseconds &&
		((now - begun < TIERCE_TIMEOUT_MS / 2)); do
		sleep 0.005
	done
	if ! kill -0 $client 2>/dev/null && wait $client; then
		return
	fi
	kill_server
}

# The timeline's first transaction does not wait for a standby, because none may be there. Sessions
# of the standby are read-only for ever, so they end.
promote() {
	look "$STATE" || fail "$said"
	[[ ! -v is[Connection_name] ]] || fail "it still follows another server"
	! is_filtered || fail "$FILTERED"
	first_log >"$known_log.new"
	sync "$known_log.new"
	mv "$known_log.new" "$known_log"
	sync "$directory"
	touch "$promoted"
	must sql <<<"do get_lock('tierce', 3600);
		set global rpl_semi_sync_master_enabled = 0;
		set @next = greatest($(number @@gtid_binlog_pos), $(number @@gtid_slave_pos)) + 1;
		set gtid_seq_no = @next;
		update tierce.copy set timeline = $1, began = @next, server = @@server_id
			where timeline <> $1;
		set global rpl_semi_sync_master_enabled = ${is[semi_sync]};
		set global tx_read_only = 0;
		$END_CLIENTS
		set global read_only = 0;"
}

# The first acknowledgement of any replica releases a commit. So it proves nothing about one of
# several standbys. The timeout is 31 years.
synchronize() {
	if (($# == 0)); then
		# The connection of a standby that has not answered may be dead. A live one comes back.
		must sql <<<"set global rpl_semi_sync_master_enabled = 0;"
		sql <<<"select concat('kill ', id, ';') from $OTHER_SESSIONS and command = 'Binlog Dump'" |
			sql --force &>/dev/null || true
		return
	fi
	((${#others[@]} == 1 && $# == 1)) ||
		fail "MariaDB can wait for only one standby, so max-loss = \"0\" needs exactly two sites"
	must sql <<<"set global rpl_semi_sync_master_timeout = 1000000000000,
		global rpl_semi_sync_master_wait_no_slave = 1,
		global rpl_semi_sync_master_wait_point = AFTER_SYNC,
		global rpl_semi_sync_master_enabled = 1;"
	while :; do
		look "$STATE" || fail "$said"
		proof
		[[ ${is[read_only]}${is[locked]} == 00 && ${is[proof]} != "$proof" ]] || return 0
		# This commit waits in the server for as long as the standby is away.
		sql &>/dev/null <<<"set @mine = get_lock('tierce', 0);
			update tierce.copy set proof = '$proof' where @mine and not @@read_only;" &
		sleep 0.03
	done
}

# ----- following ---------------------------------------------------------------------------

# Prints all events of the relay log. A crash can leave half an event at the end of a file.
relay_events() {
	local file said n
	file=$(sql <<<"$use show relaylog events limit 1" | cut -f 1)
	require_numbers "${file##*.}"
	for ((n = 10#${file##*.}; ; n++)); do
		printf -v file '%s.%06d' "${file%.*}" $n
		{ said=$(sql --quick -N <<<"$use show relaylog events in '$file'" 2>&1 >&3); } 3>&1 ||
			case $said in
			*"Could not find target log"*) return 0 ;;
			*"Wrong offset or I/O error"*) ;;
			*) fail "$said" ;;
			esac
	done
}

# Prints the last complete transaction in the relay log, and where the one after the offset begins.
search_relay_log() {
	relay_events | awk -F '\t' -v applied="$1" '
		$3 == "Gtid" {
			match($6, /GTID [0-9]+-[0-9]+-[0-9]+/)
			split(substr($6, RSTART, RLENGTH), gtid, "-")
			alone = $6 ~ /^GTID/
			if (gtid[3] > applied + 0 && (!place || gtid[3] == first)) {
				first = gtid[3]
				place = $1 " " $2
			}
		}
		$3 == "Xid" || $3 == "XA_prepare" { last = gtid[3] }
		$3 ~ /^Query/ && (alone || $6 ~ /^(COMMIT|ROLLBACK)$/) { last = gtid[3] }
		END { print (last ? last : 0), place }'
}

# Applies all that the standby has received, and forgets its source. The relay log has commits that
# were acknowledged. MariaDB deletes it when replication by GTID starts, as it would after a crash.
# So a stopped applier is started by file and position.
detach() {
	local use last found file place
	look "$STATE" || fail "$said"
	[[ -v is[Connection_name] ]] || return 0
	! is_filtered || fail "$FILTERED"
	[[ ${is[Slave_IO_Running]} != *" "* ]] || fail "it replicates from several sources"
	[[ ${is[Connection_name]} != *[\'\\]* ]] || fail "its source has a quote in its name"
	use="set default_master_connection = '${is[Connection_name]}';"
	look "$use set global rpl_semi_sync_master_enabled = 0; stop slave io_thread; $STATE" ||
		fail "$said"
	locate
	last=$((10#0${is[Gtid_IO_Pos]##*-}))
	if ((timeline == 0)); then
		last=0
	elif [[ ${is[Slave_SQL_Running]} != Yes || ${is[Using_Gtid]} == No ]]; then
		found=$(search_relay_log "$offset")
		read -r last file place <<<"$found"
		require_numbers "$last" "${place:-0}"
		[[ ${is[Slave_SQL_Running]} == Yes ]] || ((last <= offset)) ||
			must sql <<<"$use change master to master_use_gtid = no,
				relay_log_file = '$file', relay_log_pos = $place; start slave sql_thread;"
	fi
	while ((offset < last)); do
		sleep 0.02
		look "$STATE" || fail "$said"
		locate
		[[ ${is[Slave_SQL_Running]} == Yes ]] || ((offset >= last)) ||
			fail "it cannot apply its relay log: ${is[Last_SQL_Error]}"
	done
	must sql <<<"$use stop slave; reset slave all;"
}

# A value of the credentials, quoted for SQL.
credential() {
	my_print_defaults --defaults-file=<(echo "$secret") client |
		sed -n "s/[\\\\']/\\\\&/g; s/^--$1=\(.*\)/'\1'/p" | tail -n 1 | grep . ||
		fail "$credentials has no $1 in [client]"
}

# The connection is named after the site. Older servers cut their log during crash recovery if the
# configuration file has rpl_semi_sync_slave_enabled, so it is set here.
follow() {
	local n name password error
	read_address
	name=$(credential user)
	password=$(credential password)
	detach
	! is_filtered || fail "$FILTERED"
	must sql <<<"set names utf8mb4; set global rpl_semi_sync_master_enabled = 0;
		set global rpl_semi_sync_slave_enabled = 1;
		set global rpl_semi_sync_slave_kill_conn_timeout = 1;
		set @at = if($(number @@gtid_binlog_pos) > $(number @@gtid_slave_pos),
			@@gtid_binlog_pos, @@gtid_slave_pos);
		set global gtid_slave_pos = @at;
		change master '$1' to master_host = '$host', master_port = $port, master_user = $name,
			master_password = $password, master_use_gtid = slave_pos, master_connect_retry = 1,
			master_heartbeat_period = 1
			${TIERCE_PARAM_master_options:+, $TIERCE_PARAM_master_options};"
	# Without these files, the server would not find its relay log after a power failure.
	sync "$directory"/*.info "$directory"
	must sql <<<"start slave '$1';"
	for ((n = 0; n < 15; n++)); do
		sleep 0.1
		look "$STATE" || fail "$said"
		! streaming || return 0
		error=${is[Last_SQL_Error]:-${is[Last_IO_Error]}}
		[[ -z $error ]] || break
	done
	[[ ${is[Last_IO_Errno]} != 1236 ]] || fail "it must be reseeded: ${error#*binary log: }"
	fail "it receives no log from $1: ${error##* message: }"
}

# ----- rejoining ---------------------------------------------------------------------------

# Refuses a copy that would be inconsistent, or that would overwrite files of the old one.
check_seed() {
	local name why
	read_address
	read_options
	for name in log_bin{,_index} relay_log{,_index,_info_file} master_info_file aria_log_dir_path \
		innodb_{data_home_dir,data_file_path,log_group_home_dir,undo_directory}; do
		[[ ${option[$name]:-} != */* ]] || fail "$name must not name a folder"
	done
	[[ ! -L $directory ]] || fail "$directory is a symbolic link; name its target"
	! mountpoint -q "$directory" || fail "$directory is a mount point; use a folder below it"
	why=$(sql_there "select 'the primary has several GTID domains' from dual
			where @@gtid_binlog_pos like '%,%'
		union select concat('only InnoDB is supported, and ', table_schema, '.', table_name,
			' uses ', engine) from information_schema.tables where engine <> 'InnoDB'
			and table_schema not in ('mysql', 'sys', 'information_schema', 'performance_schema')
		union select concat('a dump rounds FLOAT to six digits; make ', table_schema, '.',
			table_name, '.', column_name, ' a DOUBLE') from information_schema.columns
			join information_schema.tables using (table_schema, table_name)
			where data_type = 'float' and numeric_scale is null and engine = 'InnoDB'
		limit 1")
	[[ -z $why ]] || fail "$why"
}

# Whether the primary has a session of this user that may be the dump.
dumping_there() {
	[[ -n $(sql_there "select id from $OTHER_SESSIONS and command <> 'Binlog Dump'
		and user = substring_index(user(), '@', 1)" 2>/dev/null) ]]
}

# mariadb-dump would wait for hours for a primary that has lost its power.
dump() {
	local pid n seen=$SECONDS
	echo "set sql_log_bin = 0;"
	mariadb-dump --defaults-file=<(echo "$secret") --protocol tcp -h "$host" -P "$port" \
		--all-databases --single-transaction --gtid --master-data --routines --events \
		--dump-history --hex-blob --max-allowed-packet 1G &
	pid=$!
	for ((n = 1; ; n++)); do
		kill -0 $pid 2>/dev/null || break
		sleep 0.1
		((n % 50)) || ! dumping_there || seen=$SECONDS
		((SECONDS - seen < 60)) || { kill $pid && fail "error: the primary sends no more data"; }
	done
	wait $pid || return
	# The server hangs if one system variable is assigned straight to this one.
	echo "reset slave all; set @at = @@gtid_slave_pos; set global gtid_binlog_state = @at;"
}

restore() { dump | sql --binary-mode --max-allowed-packet 1G; }

# A new copy is flushed once, when it is complete.
readonly HASTY=(--debug-no-sync --innodb-flush-log-at-trx-commit=0)

# Loads a dump of the primary into a new data directory, with a server that no client can reach.
load() (
	extra=(--skip-networking --pid-file="$directory/seed.pid" --max-allowed-packet=1G)
	extra+=("${HASTY[@]}")
	must mariadb-install-db "${defaults[@]}" --user="$user" --datadir="$directory" \
		--auth-root-socket-user="$user" --skip-test-db --skip-name-resolve --skip-log-bin \
		--skip-transaction-read-only "${HASTY[@]}"
	server &
	pid=$!
	trap '{ kill -s KILL $pid; wait; } 2>/dev/null' EXIT
	SECONDS=0
	until sql <<<"" 2>/dev/null; do
		kill -0 $pid 2>/dev/null || fail "MariaDB does not start: $(last_complaint)"
		((SECONDS < 600)) || fail "MariaDB does not answer: $(last_complaint)"
		sleep 0.05
	done
	must restore
	kill $pid
	wait $pid
	trap - EXIT
)

stopped() { ! running; }

# The old server stops first, because the machine may have memory for only one.
fill_new_copy() {
	local new=$directory.seeding
	read_address
	! running || signal_server TERM
	within 600 stopped || fail "MariaDB does not stop: processes ${pids[*]}"
	directory=$new socket=$new/seed.sock load
	find "$new" -exec sync {} +
}

print_location() {
	look "$STATE" || fail "$said"
	locate
	echo "$timeline-$offset"
}

# Writes the transactions after an offset into a file, and prints their number.
save_transactions() {
	local shared=$1 saved=$2 files=() file begins count
	look "$STATE" || fail "$said"
	locate
	for file in $(sql <<<"show binary logs" | cut -f 1 | tac); do
		files=("$directory/$file" "${files[@]}")
		begins=$(sql <<<"select $(number "binlog_gtid_pos('$file', 4)")")
		require_numbers "$begins"
		((begins > shared)) || break
	done
	((begins <= shared)) || fail "the binary log since the fork is gone, so it must be reseeded"
	mariadb-binlog --no-defaults --verbose --skip-gtid-strict-mode \
		--start-position "${is[logged]%-*}-$shared" "${files[@]}" >"$saved" ||
		fail "its own transactions cannot be saved in $saved; is the disk full?"
	sync "$saved" "$directory/.."
	count=$(grep -a -c -E '^#[0-9]{6} .*\sGTID [0-9]+-[0-9]+-[0-9]+' "$saved" || true)
	((count >= offset - shared)) ||
		fail "its binary log has only $count of its own transactions, so it must be reseeded"
	echo "$count"
}

# Copies this standby below a folder, for a trial.
snapshot() {
	command -v mariadb-backup >/dev/null || fail "a trial needs the package mariadb-backup"
	install -d -m 700 "$1$directory"
	must mariadb-backup "${defaults[@]}" --backup --socket="$socket" --user="$user" \
		--datadir="$directory" --tmpdir="$TMPDIR" --target-dir="$1$directory"
	must mariadb-backup --no-defaults --prepare --target-dir="$1$directory"
	echo "$directory"
}

# ----- the steps that may need root --------------------------------------------------------
# Only root can create and rename entries of /var/lib and /run. The user does all the rest.

# Runs a command that changes the folder around a path: as root only if root alone controls it.
beside() {
	local parent=${1%/*}
	while [[ $parent == /* && ! -e $parent && ! -L $parent ]]; do parent=${parent%/*}; done
	if only_root_controls "$parent/"; then "${@:2}"; else as_user "${@:2}"; fi
}

create_log() { [[ -e $log ]] || beside "$log" install -T -o "$user" -m 640 /dev/null "$log"; }

start() {
	create_log
	[[ -d ${socket%/*} ]] || beside "${socket%/*}" install -d -o "$user" "${socket%/*}"
	run_unprivileged start_server
}

# Replaces the copy, and moves the old one to this place. The old copy stays until the new one is
# complete.
replace() {
	local new=$directory.seeding
	create_log
	beside "$directory" rm -rf "$new"
	trap 'beside "$directory" rm -rf "$directory.seeding"' EXIT
	beside "$directory" install -d -o "$user" -g "$user" -m 700 "$new"
	run_unprivileged fill_new_copy
	[[ ! -e $directory ]] || beside "$directory" rmdir "$directory" 2>/dev/null ||
		beside "$directory" mv -T "$directory" "$1"
	beside "$directory" mv -T "$new" "$directory"
	beside "$directory" sync "${directory%/*}/"
}

# The copy is complete, so a failure here must not hide where the old one is. The agent repeats
# both steps.
start_following() { (start && run_unprivileged follow "$1") >&2 || true; }

seed() {
	local saved
	saved=$directory.saved-$(date -u +%Y%m%dT%H%M%SZ)
	run_unprivileged check_seed
	replace "$saved"
	start_following "$1"
	[[ -e $saved ]] || saved=
	tell_saved "$saved"
}

# MariaDB cannot undo transactions. So the copy's own ones are saved as SQL, and it is seeded.
rewind() {
	local location saved count
	run_unprivileged check_seed
	location=$(run_unprivileged print_location)
	require_numbers "${location/-/}"
	saved=$directory.saved-$location.sql
	beside "$directory" install -T -o "$user" -m 600 /dev/null "$saved"
	if ! count=$(run_unprivileged save_transactions "$2" "$saved"); then
		beside "$directory" rm "$saved"
		exit 1
	fi
	beside "$directory" rm -rf "$directory.rewound"
	replace "$directory.rewound"
	beside "$directory" rm -rf "$directory.rewound"
	start_following "$1"
	tell_saved "$saved" "$count"
}

[[ ! -v TIERCE_ADDRESS ]] || read_secret "$credentials"
case ${1:-} in
start | rewind | seed) ;;
position | demote | promote | follow | detach | synchronize | snapshot | processes) ;&
start_server | check_seed | fill_new_copy | print_location | save_transactions)
	drop_privileges "$@"
	;;
*) fail "there is no action ${1:-}" ;;
esac
"$@"
