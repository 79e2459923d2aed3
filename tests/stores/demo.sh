#!/bin/bash
# The demo's store for the rig. postgresql.sh has the contract. It has no client that writes.
set -eu

# The store is part of tierce-lab, which was built beside this machine's agent.
create() {
	local agent
	agent=$(readlink "/proc/$(pgrep -ox tierce-agent)/exe")
	mkdir "$DATA.bin"
	ln -s "${agent%/*}/tierce-lab" "$DATA.bin/demo-store"
}

case $1 in
needs) echo /usr/bin/pgrep ;;
create) create ;;
table)
	echo "driver = \"$DATA.bin/demo-store\""
	echo "params = { user = \"root\", file = \"$DATA\", listen = \"$ADDRESS:7000\" }"
	echo "sites.$OTHER_SITE = \"$OTHER_ADDRESS:7000\""
	;;
boot | write) ;;
run) TIERCE_PARAM_listen=$ADDRESS:7000 "$DATA.bin/demo-store" "$2" ;;
esac
