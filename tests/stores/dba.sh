#!/bin/bash
# A DBA's ordinary events, for the ordinary day and for the benchmark's soak.
#
#   dba.sh list | EVENT
#   dba.sh list-concurrent | spawn EVENT | join      for events that run during a fault
#
# The caller plays an event at the standby and then at the primary, and judges its effect. Only
# `change-limit` may stop the primary. STORE, TICKET, SITE and ROLE describe the copy. The rig also
# sets DATA and WORKLOAD; otherwise the store has Debian's paths.
set -euo pipefail
HOLD_SECONDS=8 # longer than a lease of the profile lan
for bin in /usr/lib/postgresql/*/bin; do PATH=$bin:$PATH; done
PATH=${TIERCE_POSTGRESQL_BIN:+$TIERCE_POSTGRESQL_BIN:}$PATH
if [ -n "${DATA:-}" ]; then
	cd "$REPOSITORY"
	PATH=${TIERCE_DRIVER%/*}:$(realpath -m "${CARGO_TARGET_DIR:-target}/peers/valkey/bin"):$PATH
	export PGHOST=@pg
fi
cd /

as() { setpriv --reuid postgres --regid postgres --init-groups "$@"; }
family=${STORE/patroni/postgresql} login=()
case $family in
postgresql)
	process=postgres port=5432 config=${DATA:-/etc/patroni/config}.yml
	client() { as psql -AtXq -v ON_ERROR_STOP=1 "$@"; }
	limit() { run 'show max_connections'; }
	;;
mariadb)
	process=mariadbd port=3306 config=${DATA:-/etc/mysql/mariadb.conf.d/99-dba}.cnf
	[ -z "${DATA:-}" ] || login=(--no-defaults --socket "$DATA.sock")
	client() { mariadb "${login[@]}" -BN app; }
	limit() { run 'select @@max_connections'; }
	set_limit() { run "set global max_connections = $1"; }
	;;
valkey)
	process=valkey-server port=6379 config=${DATA:-/etc/valkey/valkey}.conf
	export REDISCLI_AUTH=sesame
	client() { valkey-cli; }
	limit() { valkey-cli -e config get maxclients | tail -n 1; }
	set_limit() { valkey-cli -e config set maxclients "$1"; }
	;;
esac

run() { client <<<"$1"; }
fail() { echo "$SITE: $1" >&2 && exit 1; }
server_pid() { pgrep --oldest --exact "$process"; }
is_stopped() { ! server_pid; }
stop_by_signal() { is_stopped || ! kill -INT "$(server_pid)"; }
has_limit() { [ "$(limit)" = "$1" ]; }

await() {
	local deadline=$((SECONDS + 90))
	until "$@" &>/dev/null; do
		((SECONDS < deadline)) || fail "timeout: $*"$'\n'"$(tierce status 2>&1)"
		sleep 1
	done
}

# Opens sessions until the server refuses one. They last while this script has its lock.
occupy() {
	for _ in {1..30}; do
		for _ in {1..10}; do { flock -s /run/dba.lock true | client "$@"; } 9>&- &>/dev/null & done
		sleep 0.2
		if (($#)); then client "$@" </dev/null; else limit; fi &>/dev/null || return 0
	done
	fail "the server admits any number of sessions"
}

event_full-pool() {
	local usual
	usual=$(limit)
	exec 9>/run/dba.lock
	flock 9
	if [ "$family" = postgresql ]; then occupy replication=database; else set_limit 20; fi
	occupy
	sleep $HOLD_SECONDS
	flock -u 9
	wait
	[ "$family" = postgresql ] || await set_limit "$usual"
}

event_silent-clients() {
	local socket sockets=()
	for _ in {1..280}; do
		exec {socket}<>"/dev/tcp/127.0.0.1/$port"
		sockets+=("$socket")
	done
	sleep $HOLD_SECONDS {socket}>&-
	# The exit of 280 processes at once would stall every other cluster on the host for a second.
	for socket in "${sockets[@]}"; do
		exec {socket}>&-
		sleep 0.01
	done
}

event_hiccup() {
	[ "$ROLE" = primary ] || return 0
	local pid
	pid=$(server_pid)
	kill -STOP "$pid"
	sleep 4.5
	kill -CONT "$pid"
}

has_archive() { [ -e "${WORKLOAD:-}/archiving" ]; }

event_backup() {
	if has_archive; then
		[ "$ROLE" = primary ] || return 0
		cd "$DATA"
		as "$WORKLOAD/archive" backup --type=incr
	elif [ "$family" = postgresql ]; then
		# Patroni's page allows no local replication login.
		if [ "$STORE" = postgresql ]; then
			as pg_basebackup --target=blackhole --wal-method=none --checkpoint=fast
		fi
		as pg_dumpall | wc -c
	elif [ "$family" = mariadb ]; then
		mariadb-dump "${login[@]}" --single-transaction --master-data --flush-logs app | wc -c
	else
		valkey-cli --rdb - | wc -c
	fi
}

# A long reader. PostgreSQL may cancel one at a standby, so this one keeps no snapshot there.
event_report() {
	case $family:$ROLE in
	postgresql:standby) run "begin; select count(*) from pg_class; \\! sleep $HOLD_SECONDS" ;;
	postgresql:primary) run "select count(*), pg_sleep($HOLD_SECONDS) from pg_class" ;;
	mariadb:*) run "start transaction with consistent snapshot; do sleep($HOLD_SECONDS)" ;;
	valkey:*) valkey-cli -e keys '*' | wc -l ;;
	esac
}

event_housekeeping() {
	case $family:$ROLE in
	postgresql:standby) run 'select pg_reload_conf(); checkpoint' ;;
	postgresql:primary)
		run 'drop table if exists batch;
			create table batch as select generate_series(1, 100000) n;
			create index concurrently on batch (n); vacuum analyze; drop table batch;
			select pg_reload_conf(); checkpoint'
		;;
	mariadb:standby) run 'flush local logs' ;;
	mariadb:primary)
		run 'drop table if exists batch;
			create table batch select seq n from seq_1_to_20000; alter table batch add index (n);
			optimize table batch; drop table batch; flush logs'
		;;
	valkey:*) valkey-cli -e config rewrite && await valkey-cli -e bgrewriteaof ;;
	esac
}

event_stop-standby() {
	[ "$ROLE" = standby ] || return 0
	tierce data pause "$TICKET" --copy "$SITE" --yes
	kill -INT "$(server_pid)"
	[ "$STORE" != mariadb ] || run shutdown # it ignores that signal
	if [ "$STORE" = patroni ]; then
		sleep $HOLD_SECONDS # Patroni starts it again
	else
		# Valkey ignores the signal while it writes its first AOF after a seed.
		await stop_by_signal
		sleep $HOLD_SECONDS
		is_stopped || fail "Tierce has started a paused copy"
	fi
	tierce data resume "$TICKET" --copy "$SITE" --yes
}

# Lowers and raises the limit for connections in turn.
event_change-limit() {
	local new=80
	! has_limit 80 || new=110
	case $STORE in
	postgresql) run "alter system set max_connections = $new" ;;
	patroni) patronictl -c "$config" edit-config --force -q -p max_connections=$new && sleep 5 ;;
	mariadb) printf '[mariadbd]\nmax_connections = %s\n' $new >>"$config" && sync "$config" ;;
	valkey) echo "maxclients $new" >>"$config" && sync "$config" ;;
	esac
	[ "$ROLE" = primary ] || return 0
	tierce data restart "$TICKET" --yes
	await has_limit $new
}

if has_archive; then
	event_archive-outage() {
		[ "$ROLE" = primary ] || return 0
		trap 'rm "$WORKLOAD/hang"' EXIT
		touch "$WORKLOAD/hang"
		for _ in {1..4}; do run "select pg_switch_wal(), pg_sleep($HOLD_SECONDS)"; done
	}
fi

list() { compgen -A function event_ | cut -d_ -f2; }

case $1 in
list) list ;;
# A hiccup would thaw a frozen server. The DBA would have to finish the other two after a fault.
list-concurrent) list | grep -vxE 'hiccup|stop-standby|change-limit' ;;
spawn) setsid -f flock -o /run/dba-event.lock timeout 300 "$0" "$2" &>/dev/null ;;
join)
	flock /run/dba-event.lock true
	# A loss of power skips the trap of an archive outage.
	if has_archive && [ "$ROLE" = primary ]; then rm -f "$WORKLOAD/hang"; fi
	;;
*) "event_$1" ;;
esac
