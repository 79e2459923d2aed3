#!/bin/bash
# MariaDB for the rig, set up as docs/how-to/mariadb.md says. postgresql.sh has the contract.
set -eu
PATH=$PATH:/usr/sbin
cd /

sql() { mariadb --no-defaults --socket "$DATA.sock" -BN "$@"; }

# Starts the server without Tierce's options, as Debian's unit does.
server() { exec mariadbd --defaults-file="$DATA.cnf" "$@"; }

await() {
	until sql -e '' 2>/dev/null; do
		kill -0 $!
		sleep 0.05
	done
}

create() {
	local id=2
	[ "$SITE" != paris ] || id=1
	cat "$REPOSITORY/deploy/files/usr/share/tierce/mariadb/90-tierce.cnf" - \
		>"$DATA.cnf" <<-END
		server_id = $id
		report_host = $SITE
		user = mysql
		datadir = $DATA
		socket = $DATA.sock
		tmpdir = $DATA.tmp
		log_error = $DATA.log
		skip_name_resolve
		innodb_buffer_pool_size = 16M
		innodb_log_file_size = 8M
	END
	printf '%s\n' '[client]' 'user = tierce' "password = \"it's sésame\"" >"$DATA.credentials"
	install -d -o mysql -g mysql -m 700 "$DATA" "$DATA.tmp" # the rig's machines share /tmp
	[ "$SITE" = paris ] || return 0
	mariadb-install-db --defaults-file="$DATA.cnf" --skip-test-db --skip-log-bin \
		--skip-transaction-read-only --auth-root-socket-user=mysql --debug-no-sync >&2
	server --skip-log-bin --skip-transaction-read-only &
	await
	sql <<-'END'
		set names utf8mb4;
		create user tierce identified by 'it''s sésame';
		grant replication slave, binlog monitor, reload, select, show view, trigger, event
			on *.* to tierce;
		create database tierce;
		create table tierce.copy (identity uuid primary key default uuid(),
			timeline int unsigned default 1, began bigint unsigned default 0,
			server int unsigned, proof text) engine InnoDB;
		insert into tierce.copy () values ();

		create database app;
		create table app.t (id uuid primary key default uuid());
		shutdown;
	END
	wait
}

table() {
	echo 'driver = "mariadb"'
	echo "params.directory = \"$DATA\""
	echo "params.socket = \"$DATA.sock\""
	echo "params.config-file = \"$DATA.cnf\""
	echo "params.credentials = \"$DATA.credentials\""
	echo "sites.$OTHER_SITE = \"$OTHER_ADDRESS\""
}

# The client prints a key only after its commit.
write() {
	local one="set @id = uuid(), @timeline = (select timeline from tierce.copy);
		insert into app.t values (@id);
		select concat_ws('|', unix_timestamp(now(6)), @timeline, @id); do sleep(0.02);"
	while :; do
		[ ! -S "$DATA.sock" ] || yes "$one" | sql --unbuffered --skip-reconnect 2>/dev/null || true
		sleep 0.1
	done
}

case $1 in
needs) echo /usr/sbin/mariadbd /usr/bin/mariadb-dump /usr/bin/mariadb-binlog ;;
create | table | write) "$1" ;;
boot) ;; # the agent starts the server
unit) # starts the server without Tierce
	setsid "${0%/*}/service.sh" mariadb "$0" server </dev/null &>/dev/null &
	await
	;;
server) server ;;
stall) # stops a standby's applier, but not its receiver
	setsid "$0" run 'flush local tables with read lock; do sleep(600)' </dev/null &>/dev/null &
	until sql -e 'show processlist' | grep -q 'Waiting for backup lock'; do sleep 0.05; done
	;;
backup) sql -e "flush local tables with read lock; \\! cp -a $DATA $DATA/../backup" ;;
restore) # starts rome's backup with rome's option file, and connects it to this machine's server
	options=${DATA%/*}/rome.cnf DATA=${DATA%/*}/backup
	rm "$DATA"/*.pid
	setsid mariadbd --defaults-file="$options" --datadir="$DATA" --socket="$DATA.sock" \
		--log-error="$DATA.log" --port=3307 </dev/null &>/dev/null &
	await
	sql -e 'start all slaves'
	;;
crowd) # runs a long UPDATE, locks a table, and takes all connections, also the administrator's
	sql -e 'create table app.batch select 0 n; set global max_connections = 12'
	setsid "$0" run 'update app.batch set n = 1 + sleep(600)' </dev/null &>/dev/null &
	until sql -e 'show processlist' | grep -q 'update app.batch'; do sleep 0.05; done
	setsid "$0" run 'create table app.locked (n int); lock tables app.locked write; do sleep(601)' \
		</dev/null &>/dev/null &
	until sql -e 'show processlist' | grep -q 'sleep(601)'; do sleep 0.05; done
	while sql -e '' 2>/dev/null; do setsid "$0" run 'do sleep(600)' </dev/null &>/dev/null & done
	;;
take_lock) # another account takes the driver's user lock
	setsid mariadb --defaults-file="$DATA.credentials" --socket "$DATA.sock" \
		-e "do get_lock('tierce', 600), sleep(600)" </dev/null &>/dev/null &
	until sql -e 'show processlist' | grep -q 'User sleep.*get_lock'; do sleep 0.05; done
	;;
keys) sql -e 'select id from app.t' ;;
run) # only the driver's account can write at a standby
	[[ $2 != 'set tx_read_only = 0'* ]] ||
		exec runuser -u mysql -- mariadb --no-defaults --socket "$DATA.sock" -BN -u mysql -e "$2"
	sql -e "$2"
	;;
esac
