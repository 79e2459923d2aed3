#!/bin/bash
# Valkey for the rig, set up as docs/how-to/valkey.md says. postgresql.sh has the contract.
#
# Under the name redis.sh, it uses Debian's Redis with snapshots only. Valkey has the AOF, too.
# A further action `serve [OPTIONS]` starts the server as a systemd unit would.
set -eu
product=$(basename "$0" .sh)
if [ "$product" = redis ]; then
	programs=/usr/bin user=redis appendonly=no
else
	cd "$(dirname "$0")/../.."
	# Other users may not be able to read this folder.
	programs=$(realpath -m "${CARGO_TARGET_DIR:-target}/peers/valkey/bin") user=root appendonly=yes
fi
export REDISCLI_AUTH=sesame
cd /

cli() { "$programs/$product-cli" "$@"; }

serve() {
	"${0%/*}/service.sh" "$product" setpriv --reuid $user --regid $user --init-groups \
		"$programs/$product-server" "$DATA.conf" --daemonize yes "$@"
	for _ in {1..500}; do
		[ "$(cli ping 2>&1)" != PONG ] || return 0
		sleep 0.01
	done
	return 1
}

# set_up IS-SOURCE PASSWORD-FILE: the driver's part of `tierce data setup`.
set_up() {
	"$TIERCE_DRIVER" setup "$product" >/dev/null <<-END
		{"local_copy": "$SITE", "hosts": {}, "is_source": $1, "password": "00", "apply": true,
		"params": {"password-file": "$2", "config-file": "$DATA.conf", "directory": "$DATA",
		"user": "$user"}, "source_sites": {}}
	END
}

create() {
	install -d -o $user -m 750 "$DATA"
	printf '%s\n' "dir $DATA" "logfile $DATA.log" "pidfile $DATA.pid" "appendonly $appendonly" \
		"requirepass sesame" >"$DATA.conf"
	chown $user "$DATA.conf"
	if [ "$SITE" = paris ]; then
		serve --loglevel warning
		cli set hello world >/dev/null
		set_up true "$DATA.password"
		chmod 644 "$DATA.password" # root does not read it, because anybody can write this folder
	else
		echo sesame >"$DATA.password"
		echo "replicaof 127.0.0.1 0" >>"$DATA.conf"
	fi
}

table() {
	cat <<-END
		driver = "${DRIVER:-$product}"
		sites.$OTHER_SITE = "$OTHER_ADDRESS:6379"
		params.password-file = "$DATA.password"
		params.config-file = "$DATA.conf"
		params.directory = "$DATA"
		params.programs = "$programs"
		params.user = "$user"
	END
}

# The client keeps its connection for as long as the server lets it.
write() {
	local key line acknowledged='^"OK","tierce \w+ ([0-9]+) [0-9 ]+","(.+)","([0-9]+)","([0-9]+)"$'
	while sleep 0.02; do
		key=$SITE-$EPOCHREALTIME
		printf '%s\n' multi "set $key 1" "fcall_ro tierce 0" "echo $key" time exec
	done | cli --csv 2>/dev/null | while read -r line; do
		[[ $line =~ $acknowledged ]] || continue
		printf '%s.%06d|%s|%s\n' "${BASH_REMATCH[@]:3:2}" "${BASH_REMATCH[@]:1:2}"
	done
}

case $1 in
needs) echo "$programs/$product-server" "$programs/$product-cli" ;;
create | table | write | serve | set_up) "$@" ;;
boot) ;; # the agent starts the server
crowd) # takes all connections
	cli client list | sed -n '/cmd=config/{s/^id=\([0-9]*\).*/\1/p;q}' >"$DATA.observer"
	mkfifo "$DATA.commands"
	setsid "$programs/$product-cli" <>"$DATA.commands" &>/dev/null &
	cli config set maxclients 12
	while [ "$(cli ping 2>&1)" = PONG ]; do
		setsid "$programs/$product-cli" blpop nothing 0 </dev/null &>/dev/null &
	done
	;;
lock_out) # ends the observer's connection to a crowded server, and leaves no room for a new one
	printf '%s\n' multi 'config set maxclients 10' "client kill id $(<"$DATA.observer")" exec \
		>"$DATA.commands"
	;;
keys) cli keys '*' ;;
run) cli <<<"$2" ;;
esac
