#!/bin/sh
# Runs at each boot of a guest. /dev/vda has the agent's state, and DRBD has the other two disks.
set -eu
: "${SITE:?}" "${NUMBER:?}"
hostname "$SITE"
ifconfig eth0 "10.77.0.$NUMBER" netmask 255.255.255.0
ifconfig eth0:1 "10.78.0.$NUMBER" netmask 255.255.255.0
mkdir -p /mnt /var/lock /lib/drbd
mount -t cgroup2 none /sys/fs/cgroup
mount -t ext4 /dev/vda /var/lib
ln -s /usr/local/bin/drbd* /sbin
ln -s /usr/local/bin/drbd*-84 /lib/drbd
mkdir -p /etc/tierce
cp /var/lib/tierce/agent.toml /etc/tierce
echo 7 >/proc/sys/kernel/printk
if [ -e /var/lib/is-set-up ]; then setsid tierce-agent run >/dev/console 2>&1 & fi
