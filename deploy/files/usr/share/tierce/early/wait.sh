#!/bin/sh
# Runs in the initramfs, when the network is up. It exits with 0 only if root may be mounted.
set -uf

disk=/dev/disk/by-label/tierce-state
state=/var/lib/tierce

fail() {
	echo "tierce: root is not mounted: $*"
	exit 1
}

timeout=0 hibernates=yes
read -r line </proc/cmdline
for word in $line; do
	case $word in
	rd.tierce.timeout=*) timeout=${word#*=} ;;
	rd.tierce.*) fail "$word is unknown; remove it from the kernel's command line" ;;
	nohibernate) hibernates= ;;
	esac
done
# A resumed kernel would write its old view of root over what another machine has written since.
[ -z "$hibernates" ] || fail "add nohibernate to the kernel's command line"

echo "tierce: looking for this machine's own disk, with the label tierce-state"
tries=0
until [ -b $disk ]; do
	[ $((tries += 1)) -le 60 ] || fail "no disk has the label tierce-state"
	sleep 1
done
# With the other machine's disk, both machines would be the same site, and both could mount root.
set +f
disks=0
for device in $(blkid -c /dev/null -t LABEL=tierce-state -o device); do
	set -- "/sys/class/block/${device##*/}/holders"/*
	[ -e "$1" ] || disks=$((disks + 1)) # a path of a multipath disk has a holder
done
[ $disks -eq 1 ] ||
	fail "$disks disks have the label tierce-state; this machine must see only its own"
if [ ! -e $state/agent.toml ]; then
	mkdir -p $state
	mount -t "$(blkid -p -o value -s TYPE $disk)" $disk $state || fail "$disk does not mount"
fi
ln -sf $state/tierce /usr/bin/tierce
[ -x $state/tierce ] || echo "tierce: $state/tierce is missing, so a shell here lacks that command"

/usr/bin/tierce-agent early --timeout "$timeout" || exit 1
# The keeper has a mount of its own.
umount $state || true
