#!/bin/bash
# Makes a database large and busy, for tests/bench/src/data/workload.rs. The actions are:
#   prepare     at each site: makes room for the tablespace, and admits the client
#   fill        at the primary: loads SIZE_MIB, and takes the first backup
#   load        at the client: runs pgbench for ever, with RATE transactions a second
#   subscribe   at the client: starts a logical subscriber of the table w
#   report      at the client: prints what pgbench has achieved, and fails if that is nothing
#   restore     at the client: recovers the first backup up to now, and compares it
# WORKLOAD is a folder that all machines share, and HOSTS lists the sites. Only the STORE postgresql
# has an archive. MariaDB and Valkey are only filled.
set -eu
for bin in /usr/lib/postgresql/*/bin; do PATH=$bin:$PATH; done
PATH=${TIERCE_POSTGRESQL_BIN:+$TIERCE_POSTGRESQL_BIN:}$PATH
export PGHOST=@pg PGUSER=postgres
primary="host=$HOSTS user=postgres dbname=postgres password=sesame sslmode=disable"
primary+=" target_session_attrs=read-write connect_timeout=2 tcp_user_timeout=5000"
primary+=" keepalives_idle=2 keepalives_interval=1"
cd /

as() { setpriv --reuid postgres --regid postgres --init-groups "$@"; }
sql() { psql -AtXq -v ON_ERROR_STOP=1 -c "$@"; }

prepare() {
	as mkdir -p "$DATA.volume/orders"
	echo 'host all postgres all trust' >>"$DATA/pg_hba.conf"
	sql 'select pg_reload_conf()'
	sync -f "$DATA"
}

fill() {
	sql "create tablespace orders location '/run/volume/orders'"
	# One unit of pgbench's scale takes 15 MiB. It loads frozen rows, which halves the log.
	pgbench -qi --scale $(((SIZE_MIB + 14) / 15)) --tablespace orders
	[ "$STORE" = postgresql ] || return 0
	cd "$DATA"
	as "$WORKLOAD/archive" stanza-create
	touch "$WORKLOAD/archiving"
	as "$WORKLOAD/archive" backup --type=full
}

load() {
	while sleep 0.5; do pgbench -n -c 4 -T 86400 -R "$RATE" -L 1000 "$primary" || true; done
}

subscribe() {
	local copy=$WORKLOAD/subscriber
	if (($(sql 'show server_version_num' "$primary") < 170000)); then
		echo "a subscriber needs PostgreSQL 17; next: tests/run long soak-postgresql" >&2
		return 1
	fi
	as initdb --no-sync -A trust "$copy" >/dev/null
	as pg_ctl -s start -D "$copy" -l "$copy.log" \
		-o '-k @pg -c fsync=off -c wal_retrieve_retry_interval=1s'
	sql 'create publication feed for table w' "$primary"
	sql 'create table w (key bigint primary key)'
	sql "create subscription feed connection '$primary' publication feed with (failover = true)"
	SECONDS=0
	until [ "$(sql 'select 1 from pg_replication_slots where synced and not temporary' \
		"$primary target_session_attrs=standby")" ]; do
		((SECONDS < 180)) || { echo "the slot does not reach the standby" >&2 && return 1; }
		sleep 1
	done
}

report() {
	sql "select format('  pgbench has committed %s transactions, and the database has %s', count(*),
		pg_size_pretty(pg_database_size('postgres'))) from pgbench_history having count(*) > 0" \
		"$primary" | grep . || { tail "$WORKLOAD/load.log" >&2 && return 1; }
}

# Tells a hole in the archive from a stalled archiver.
describe_archive() {
	echo "the last rows are in $1; the archive has:"
	find "$WORKLOAD"/repository/archive/db/*/ -type f -printf '%.24f\n' | sort | xargs -n 4
	echo "the primary's archiver, its marks, and the test's own files:"
	sql 'select * from pg_stat_archiver' "$primary"
	sql 'select name from pg_ls_archive_statusdir() order by 1' "$primary" | xargs -n 3
	ls -x "$WORKLOAD"
}

restore() {
	[ "$STORE" = postgresql ] || return 0
	local copy=$WORKLOAD/restored first=("$WORKLOAD"/repository/backup/db/*F) query expected
	local position earlier='' deadline segment
	query="select count(*) from w where key <= $(sql 'select max(key) from w' "$primary")"
	expected=$(sql "$query" "$primary")
	segment=$(sql 'select pg_walfile_name(pg_switch_wal())' "$primary")
	as mkdir -m 700 "$copy" "$copy.volume"
	cd "$copy"
	as "$WORKLOAD/archive" restore --set="${first[0]##*/}" --type=standby \
		--tablespace-map-all="$copy.volume"
	rm postgresql.tierce.conf postgresql.auto.conf
	# A failed promotion skips a timeline, and PostgreSQL does not search beyond such a gap.
	echo "recovery_target_timeline = $((16#${segment:0:8}))" >>postgresql.conf
	as pg_ctl -s start -t 600 -D "$copy" -l "$copy.log" \
		-o '-p 5499 -c archive_mode=off -c fsync=off -c max_connections=200'
	until [ "$(sql "$query" -p 5499)" = "$expected" ]; do
		position=$(sql 'select pg_last_wal_replay_lsn()' -p 5499) || position=stopped
		[ "$position" = "$earlier" ] || earlier=$position deadline=$((SECONDS + 60))
		if ((SECONDS > deadline)); then
			echo "the restore has $(sql "$query" -p 5499) of $expected rows" >&2
			describe_archive "$segment" >&2 || true
			tail "$copy.log" >&2
			return 1
		fi
		sleep 2
	done
	echo "  the first backup and the archive have all $expected rows"
}

case $STORE:$1 in
postgresql:* | patroni:*) "$1" ;;
mariadb:fill)
	for ((mib = 0; mib < SIZE_MIB; mib += 8)); do
		"${0%/*}/mariadb.sh" run "use app; create table if not exists ballast (id serial, pad text);
			insert into ballast (pad) select repeat(md5(seq), 32) from seq_1_to_8192"
	done
	;;
valkey:fill)
	for ((mib = 0; mib < SIZE_MIB; mib++)); do
		"${0%/*}/valkey.sh" run \
			"eval \"for n = 1, 1024 do redis.call('setrange', '$mib-' .. n, 999, 'x') end return 1\" 0" |
			grep -x 1
	done
	;;
esac
