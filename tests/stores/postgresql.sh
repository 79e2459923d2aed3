#!/bin/bash
# PostgreSQL for the rig, set up as docs/how-to/postgresql.md says. tests/rig/src/data_store.rs
# calls it.
#
# Each script in this folder has these actions. All but `needs` run on a site's machine.
#   needs    prints the absolute paths of the programs that it needs
#   create   prepares the site once: paris gets a database, rome gets none
#   boot     does what the machine's init does before the agent runs
#   table    prints the keys `driver`, `params` and `sites` of [ticket.data]
#   store    optional: prints only `driver` and `params`, for a site of many nodes
#   write    writes for ever, and prints SECONDS|TIMELINE|KEY for each acknowledged write
#   keys     prints all keys that the copy has
#   run TEXT runs a statement in the store's own language
# DATA is the data directory, which does not exist before `create`. Other files go to DATA.*.
# SITE and ADDRESS are this site's, OTHER_SITE and OTHER_ADDRESS the other one's.
# A further node of paris has EMPTY=1, and gets no database.
# REPOSITORY is the root of the source tree, and TIERCE_DRIVER is the program tierce-driver.
# This script also takes INITDB (an option), SETTING (a line of postgresql.conf) and PARAMS (more
# of `params`). PAUSE is the time between the tries of a client that cannot write. SERVICE is an
# IPv4 address that follows the ticket.
# TIERCE_POSTGRESQL_BIN is a folder with the programs of another version.
set -eu
for bin in /usr/lib/postgresql/*/bin; do PATH=$bin:$PATH; done
if [ -n "${TIERCE_POSTGRESQL_BIN:-}" ]; then
	PATH=$TIERCE_POSTGRESQL_BIN:$PATH PARAMS+=", programs = \"$TIERCE_POSTGRESQL_BIN\""
fi
export PGHOST=@pg # an abstract socket belongs to its machine
cd /

as() { setpriv --reuid postgres --regid postgres --init-groups "$@"; }

create() {
	as mkdir -m 700 "$DATA"
	[ "$SITE${EMPTY:-}" = paris ] || return 0
	as initdb --no-sync -A trust ${INITDB:+"$INITDB"} -D "$DATA" >/dev/null
	printf '%s\n' "listen_addresses='*'" "unix_socket_directories='@pg'" shared_buffers=16MB \
		"${SETTING:-}" >>"$DATA/postgresql.conf"
	echo 'host postgres,replication tierce all scram-sha-256' >>"$DATA/pg_hba.conf"
	[ -z "${SERVICE:-}" ] || echo "host all postgres $SERVICE/32 trust" >>"$DATA/pg_hba.conf"
	as postgres --single -j -D "$DATA" postgres >/dev/null <<-'END'
		create table t (id uuid primary key default gen_random_uuid());
		create role tierce login replication password 'sesame' in role pg_checkpoint;
		grant execute on function pg_ls_dir(text, boolean, boolean), pg_stat_file(text, boolean),
			pg_read_binary_file(text), pg_read_binary_file(text, bigint, bigint, boolean) to tierce;
	END
}

store() {
	echo "driver = \"${DRIVER:-postgresql}\""
	echo "params = { directory = \"$DATA\"${PARAMS:-} }"
}

table() {
	store
	echo "sites.$OTHER_SITE = \"host=$OTHER_ADDRESS user=tierce password=sesame\""
	[ -z "${SERVICE:-}" ] ||
		printf '%s\n' '[ticket.address]' "ip = '$SERVICE'" "interface = 'lo'" "gate = 'required'"
}

# The client keeps its connection while a standby refuses it. A new one costs several processes.
write() {
	local one="insert into t default values returning extract(epoch from clock_timestamp()),
		('x' || left(pg_walfile_name(pg_current_wal_lsn()), 8))::bit(32)::int, id \watch 0.02
		select from pg_sleep(${PAUSE:-0.05}) \g /dev/null"
	while :; do
		yes "$one" | as psql -AtXq 2>/dev/null || true
		sleep "${PAUSE:-0.05}"
	done
}

case $1 in
needs) echo /usr/bin/psql /usr/bin/pg_ctlcluster ;;
create | store | table | write) "$1" ;;
boot) ;; # the agent starts the server
keys) as psql -AtXc 'select id from t' ;;
run) as psql -AtXqc "$2" ;;
esac
