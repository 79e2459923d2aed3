#!/usr/bin/env bash
# Operates one machine inside the sandbox: a systemd-nspawn container, or a QEMU guest.
#
#   machine.sh NAME create NUMBER LOWER_DIRS systemd|none|guest
#   machine.sh NAME power_on | power_off
#   machine.sh NAME enter COMMAND..
#
# eth0 has the address 10.0.0.NUMBER, and eth1 has 10.0.1.NUMBER.
set -eu
name=$1 dir=/run/testbed/$1 cgroup=/sys/fs/cgroup/$1 guest=${0%/*}/guest.sh

create() {
	local number=$1 net
	mkdir -p "$dir"/{upper,work,root,state}
	cd "$dir"
	echo "$number $3" >settings
	touch boots reboots fencings
	mount -t overlay overlay -o "lowerdir=$2,upperdir=upper,workdir=work" root
	# Tierce's state has a file system that can be frozen.
	mkfs.ext4 -qF -E nodiscard state.img 4G >/dev/null
	mount -o loop,noinit_itable state.img state
	mkdir -m 700 state/tierce
	echo "$name" >root/etc/hostname
	touch root/etc/resolv.conf
	printf '%032d\n' "$number" >root/etc/machine-id
	printf '%s\n' '127.0.0.1 localhost' "127.0.1.1 $name" '10.0.0.100 web.example' >root/etc/hosts
	for net in 0 1; do
		printf '%s\n' '[Match]' "Name=eth$net" '[Network]' "Address=10.0.$net.$number/24" \
			LinkLocalAddressing=no >"root/etc/systemd/network/eth$net.network"
	done
	echo Gateway=10.0.0.254 >>root/etc/systemd/network/eth0.network
	# A trial start needs a loop device. The pages on SBD need a disk that all machines share.
	{
		echo 'c /dev/loop-control 0600 - - - 10:237'
		for minor in {0..127}; do echo "b /dev/loop$minor 0600 - - - 7:$minor"; done
		echo "L /dev/disk/by-id/scsi-3600140511 - - - - $(shared_disk)"
	} >root/etc/tmpfiles.d/testbed.conf
	if is_guest; then "$guest" "$name" create; fi
}

is_guest() {
	[[ $(<"$dir/settings") == *guest ]]
}

shared_disk() {
	local file=/run/testbed/disk.img device
	if ! [ -e $file ]; then
		truncate -s 4M $file
		device=$(losetup --find --show $file)
		# The kernel frees the device when its last user ends with the sandbox.
		setsid -f sleep infinity <"$device" >/dev/null 2>&1
		losetup --detach "$device"
	fi
	losetup --associated $file --noheadings --output NAME
}

power_on() {
	[ -e "$dir/powered" ] && return
	touch "$dir/powered"
	setsid -f "$0" "$name" boot </dev/null >>"$dir/console" 2>&1
}

power_off() {
	echo 1 >"$cgroup/cgroup.kill"
	remove_network
	rm -f "$dir/powered"
}

# A network namespace would keep its addresses and rules without any process.
remove_network() {
	ip -force -batch - 2>/dev/null <<-END || true
		link delete $name-0
		link delete $name-1
		netns delete $name
	END
}

boot() {
	local number init net uptime status=0 program=(/sbin/init)
	read -r number init <"$dir/settings"
	mkdir -p "$cgroup"
	echo $$ >"$(mktemp -d "$cgroup/boot.XXXXXX")/cgroup.procs"
	echo $$ >>"$dir/boots"
	if is_guest; then
		"$guest" "$name" run
		date >>"$dir/reboots"
		exec "$0" "$name" boot
	fi
	ip netns add "$name"
	for net in 0 1; do
		ip link add "$name-$net" master "br$net" up type veth peer name "eth$net" \
			address "02:00:00:00:0$net:$(printf %02x "$number")" netns "$name"
	done
	if [ "$init" = none ]; then
		printf '%s\n' "address add 10.0.0.$number/24 dev eth0" 'link set '{lo,eth0}' up' |
			ip -n "$name" -batch -
		program=(bash -c 'mkdir -p /run/lock; while sleep 60; do :; done')
	fi
	uptime=$(perl -MTime::HiRes=clock_gettime -e 'print int clock_gettime(1)') # CLOCK_MONOTONIC
	SYSTEMD_NSPAWN_UNIFIED_HIERARCHY=1 SYSTEMD_NSPAWN_LOCK=0 TERM=dumb \
		SYSTEMD_NSPAWN_API_VFS_WRITABLE=network \
		unshare --time --monotonic=$((1 - uptime)) --boottime=$((1 - uptime)) \
		systemd-nspawn --quiet --directory="$dir/root" --machine="$name" --register=no --keep-unit \
		--console=read-only --link-journal=no --resolv-conf=off --timezone=off \
		--system-call-filter='bpf pidfd_getfd' \
		--network-namespace-path="/run/netns/$name" --capability=CAP_NET_ADMIN,CAP_IPC_LOCK \
		--bind="$dir/state/tierce:/var/lib/tierce" --bind=/run/testbed/shared:/srv/shared \
		"${program[@]}" || status=$?
	remove_network
	if [ $status = 133 ]; then # the machine asks for a reboot
		date >>"$dir/reboots"
		exec "$0" "$name" boot
	fi
	rm "$dir/powered"
}

enter() {
	local init
	if is_guest; then exec "$guest" "$name" enter "$@"; fi
	init=$(pgrep --exact 'systemd|bash' --parent "$(pgrep --parent "$(tail -n 1 "$dir/boots")")")
	if [ "$(<"/proc/$init/comm")" = systemd ]; then
		# An earlier command would keep systemd from dividing the machine's cgroup.
		grep -q init.scope "/proc/$init/cgroup"
	fi
	echo $$ >"/sys/fs/cgroup$(sed -n 's/^0:://p' "/proc/$init/cgroup")/cgroup.procs"
	# The dropped capabilities would act on the host's kernel. nsenter must not wait for the command:
	# it would stop itself for good when a shutdown briefly stops all processes.
	exec nsenter --target "$init" --mount --net --pid --cgroup --ipc --uts --time --root --wd \
		--no-fork setsid --fork --wait setpriv --bounding-set=-sys_time,-sys_module,-sys_rawio \
		env -i --default-signal --chdir=/root PATH=/usr/sbin:/usr/bin HOME=/root LANG=C.UTF-8 "$@"
}

"${@:2}"
