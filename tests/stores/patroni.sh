#!/bin/bash
# Patroni and etcd for the rig, set up as docs/how-to/patroni.md says. postgresql.sh has the
# contract, but here Patroni copies the database to rome before the agent has the ticket. Further
# actions:
#   database DIR   makes a new database
#   member TAGS    runs a second member of the site's cluster
# At a site of many nodes, ETCD is the address of the node that runs the site's etcd and no Patroni.
# DRIVER is the path of a driver to try instead of the built-in one.
# RIG_PATRONI is a folder with other programs `patroni` and `patronictl` than Debian's.
set -eu
for bin in /usr/lib/postgresql/*/bin; do PATH=$bin:$PATH; done
PATH=${RIG_PATRONI:+$RIG_PATRONI:}$PATH
export PGHOST=@pg # an abstract socket belongs to its machine
cd /
name=${SITE:-}${ETCD:+.$ADDRESS} api=${ETCD:+$ADDRESS} etcd=${ETCD:-127.0.0.1}:2379

as() { setpriv --reuid postgres --regid postgres --init-groups "$@"; }

database() {
	local DATA=$1
	as initdb --no-sync -A trust -D "$DATA" >/dev/null
	echo "unix_socket_directories='@pg'" >>"$DATA/postgresql.conf"
	as postgres --single -j -D "$DATA" postgres >/dev/null <<-'END'
		create table t (id uuid primary key default gen_random_uuid());
		create role replicator login replication password 'sesame';
		alter role postgres password 'sesame';
	END
}

# The arguments are the member's name, its data directory, and the last digit of its ports.
configure() {
	cat <<-END
		scope: orders-$SITE
		name: $1
		restapi: {listen: "0.0.0.0:800$3", connect_address: "${api:-127.0.0.1}:800$3",
		  authentication: {username: admin, password: sesame}}
		etcd3: {host: "$etcd"}
		watchdog: {mode: "off"}
		bootstrap:
		  dcs:
		    failsafe_mode: true
		    loop_wait: 2
		    ttl: 20
		    retry_timeout: 8
		    standby_cluster: {host: $OTHER_ADDRESS, port: 5432}
		    postgresql:
		      parameters: {wal_keep_size: 1GB, wal_retrieve_retry_interval: 1s, wal_level: logical,
		        wal_receiver_timeout: 5s, wal_sender_timeout: 5s, shared_buffers: 16MB}
		postgresql:
		  listen: "*:$((5424 + $3))"
		  connect_address: $ADDRESS:$((5424 + $3))
		  data_dir: $2
		  pgpass: $2.pgpass
		  pre_promote: $DATA.pre-promote $2.yml $2
		  use_pg_rewind: false
		  remove_data_directory_on_diverged_timelines: false
		  basebackup: [no-sync, checkpoint: fast]
		  authentication:
		    superuser: {username: postgres, password: sesame}
		    replication: {username: replicator, password: sesame}
		  pg_hba: [local all all trust, host all all all scram-sha-256,
		    $(printf 'host replication all %s/32 scram-sha-256, ' 127.0.0.1 "${ADDRESS%.*}".{1..6})
		    "host replication all ::1/128 scram-sha-256"]
	END
}

create() {
	install "$REPOSITORY/deploy/files/usr/share/tierce/patroni/pre-promote" \
		"$DATA.pre-promote"
	configure "$name" "$DATA" 8 >"$DATA.yml"
	[ "$SITE${EMPTY:-}" != paris ] || database "$DATA"
}

# Starts a daemon as init does, and notes its process number in DATA.NAME.pid.
daemon() {
	setsid "${@:2}" &
	echo $! >"$DATA.$1.pid"
}

# Like `daemon`, with Restart=on-failure. etcd needs that, because it exits when its disk is full.
supervise() {
	# shellcheck disable=SC2016
	setsid bash -c 'until "$@" & echo $! >"$0"; wait $!; do sleep 1; done' "$DATA.$1.pid" "${@:2}" &
}

boot() {
	if [ "${ETCD:-$ADDRESS}" = "$ADDRESS" ]; then
		supervise etcd etcd --data-dir "$DATA.etcd" \
			--heartbeat-interval 50 --election-timeout 250 \
			--listen-client-urls "http://$etcd" --advertise-client-urls "http://$etcd" \
			&>"$DATA.etcd.out"
		[ -z "${ETCD:-}" ] || return 0
	fi
	until curl -fs --noproxy '*' "$etcd/health" >/dev/null; do sleep 0.2; done
	# Patroni exits if it cannot make its first copy.
	until [ -e "$DATA" ] || pg_isready -q -h "$OTHER_ADDRESS"; do sleep 0.2; done
	daemon patroni "${0%/*}/service.sh" patroni \
		setpriv --reuid postgres --regid postgres --init-groups patroni "$DATA.yml"
}

member() {
	{ configure second "$DATA.second" 9 && echo "tags: {$1}"; } >"$DATA.second.yml"
	as setsid -f patroni "$DATA.second.yml" &>"$DATA.second.log"
}

store() {
	echo "driver = \"${DRIVER:-patroni}\""
	echo "params = { directory = \"$DATA\", config-file = \"$DATA.yml\" }"
}

table() {
	until curl -fs -m 2 --noproxy '*' 127.0.0.1:8008/standby-leader | grep -q '"running"'; do
		((SECONDS < 60)) || { tail "$DATA.boot.log" >&2 && exit 1; }
		sleep 0.2
	done
	store
	echo "sites.$OTHER_SITE = \"$OTHER_ADDRESS\""
}

case $1 in
needs) echo /usr/bin/{psql,pg_ctlcluster,patroni,etcd,curl} ;;
create | boot | store | table | database | member) "$@" ;;
write | keys | run) exec "${0%/*}/postgresql.sh" "$@" ;;
esac
