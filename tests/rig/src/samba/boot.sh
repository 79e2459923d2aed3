#!/bin/sh
# boot.sh FOLDER ADDRESS: gives a machine Samba's folders, and the network of a fresh kernel.
set -eu
cd "$1"
mkdir -p /run/ctdb /run/samba
for folder in etc/ctdb etc/samba var/lib/ctdb var/lib/samba var/cache/samba var/log/samba; do
	mkdir -p "$folder"
	mount --bind "$folder" "/$folder"
done
mkdir -p var/lib/ctdb/volatile var/lib/ctdb/persistent var/lib/ctdb/state var/lib/samba/private
nft flush ruleset
ip -batch - <<END
address flush dev pub0
address add $2/24 dev pub0
link set pub0 up
link set rig0 up
END
