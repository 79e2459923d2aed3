#!/bin/bash
# The demo's store for the rig. postgresql.sh has the contract. It has no client that writes.
set -eu
cd "$(dirname "$0")/../.."
program=$(realpath -m "${CARGO_TARGET_DIR:-target}/debug/tierce-lab")

case $1 in
needs) echo "$program" ;;
create) mkdir "$DATA.bin" && ln -s "$program" "$DATA.bin/demo-store" ;;
table)
	echo "driver = \"$DATA.bin/demo-store\""
	echo "params = { file = \"$DATA\", listen = \"$ADDRESS:7000\" }"
	echo "sites.$OTHER_SITE = \"$OTHER_ADDRESS:7000\""
	;;
boot | write) ;;
run) TIERCE_PARAM_listen=$ADDRESS:7000 "$DATA.bin/demo-store" "$2" ;;
esac
