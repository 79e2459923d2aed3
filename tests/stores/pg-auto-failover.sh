#!/bin/bash
# pg_auto_failover, as a peer of the benchmark. The actions are:
#   boot         runs the monitor or a node, and creates it at the first boot
#   primary      at the monitor: prints the primary's name, if it has a healthy secondary
#   switchover   at the monitor: begins a planned move
# MONITOR is the monitor's address. postgresql.sh explains DATA, SITE, ADDRESS and SETTING.
set -eu
for bin in /usr/lib/postgresql/*/bin; do PATH=$bin:$PATH; done
export PGDATA=$DATA HOME=$DATA.home USER=postgres XDG_RUNTIME_DIR=/run/postgresql
unset XDG_CONFIG_HOME XDG_DATA_HOME
uri=postgres://autoctl_node@$MONITOR/pg_auto_failover
cd /

as() { setpriv --reuid postgres --regid postgres --init-groups "$@"; }
ask() { psql -AtXq "$uri" -c "$1"; }
nodes() { ask "select nodename from pgautofailover.node where reportedstate = goalstate and $1"; }

boot() {
	local options=(--hostname "$ADDRESS" --auth trust --no-ssl --run)
	install -d -o postgres /run/postgresql "$HOME"
	if [ -e "$DATA" ]; then
		rm -f "$DATA/postmaster.pid" # the machine uses its process numbers again
		# Its own crash recovery can leave a server behind, which blocks the rewind for good.
		[ -e "$DATA/standby.signal" ] || as postgres --single --wal_keep_size=1TB </dev/null
		as pg_autoctl run
		return
	elif [ "$ADDRESS" = "$MONITOR" ]; then
		as pg_autoctl create monitor "${options[@]}"
		return
	elif [ "$SITE" = paris ]; then
		as initdb --no-sync -A trust >/dev/null
		printf '%s\n' "unix_socket_directories='/run/postgresql,@pg'" shared_buffers=16MB \
			"$SETTING" >>"$DATA/postgresql.conf"
		until nodes true 2>/dev/null; do sleep 1; done
	else
		until nodes "goalstate = 'single'" 2>/dev/null | grep .; do sleep 1; done
	fi
	as pg_autoctl create postgres --name "$SITE" --monitor "$uri" "${options[@]}"
}

case $1 in
boot) boot ;;
primary)
	nodes "goalstate = 'primary' and exists (select from pgautofailover.node
		where goalstate = 'secondary' and reportedstate = goalstate and health = 1)"
	;;
switchover) ask 'select pgautofailover.perform_failover()' ;;
esac
