#!/usr/bin/env bash
# What machine.sh does differently for a QEMU guest, which has its own kernel and a watchdog.
#
#   guest.sh NAME create | run | enter COMMAND..
#
# The guest lacks /srv/shared. The other machines find its console and journal there, in
# NAME.console, with the line "guest: down" after each reboot or reset.
set -euo pipefail
name=$1 console=/run/testbed/shared/$1.console
cd "/run/testbed/$name"
read -r number _ <settings

create() {
	local units=root/etc/systemd/system
	if ! [ -e root/boot/vmlinux ]; then
		echo "this image has no kernel; next: tests/run long guests-kinds" >&2
		exit 69
	fi
	touch "$console"
	ln -s "$console" console
	rm root/etc/tmpfiles.d/testbed.conf
	printf '%s\n' '[Socket]' "ListenStream=10.0.1.$number:514" FreeBind=yes Accept=yes \
		>$units/shell.socket
	printf '%s\n' '[Service]' ExecStart=-bash StandardInput=socket KillMode=process User=root \
		WorkingDirectory=/root IgnoreSIGPIPE=no >$units/shell@.service
	ln -s ../shell.socket $units/sockets.target.wants
	echo '/dev/vdb /var/lib/tierce ext4' >root/etc/fstab
	printf '%s\n' Storage=volatile ForwardToConsole=yes >>root/etc/systemd/journald.conf
	umount state
	mkfs.ext4 -qF -d root root.img 2G >/dev/null
	# The page on DRBD needs two empty disks, /dev/vdc and /dev/vdd.
	truncate -s 64M data.img
	truncate -s 4M stamp.img
}

# Returns when the guest reboots or is reset.
run() {
	local net mac options=()
	if grep -qwE 'vmx|svm' /proc/cpuinfo; then options+=(-accel kvm); fi
	for net in 0 1; do
		[ -e "/sys/class/net/$name-$net" ] || ip tuntap add "$name-$net" mode tap
		ip link set "$name-$net" master "br$net" up
		mac=02:00:00:00:0$net:$(printf %02x "$number")
		options+=(-netdev "tap,id=n$net,ifname=$name-$net,script=no,downscript=no")
		options+=(-device "virtio-net-pci,netdev=n$net,romfile=,mac=$mac")
	done
	# The clock of a guest runs on while it waits for the processor.
	renice -n -5 $$ >/dev/null
	# With fixed addresses, the emulator translates each program only once.
	qemu-system-x86_64 "${options[@]}" -accel tcg -cpu qemu64,+rdrand -m 768 -nodefaults -no-reboot \
		-machine pc,usb=off,smm=off,vmport=off -display none -serial stdio -device i6300esb \
		-drive file=root.img,format=raw,if=virtio -drive file=state.img,format=raw,if=virtio \
		-drive file=data.img,format=raw,if=virtio -drive file=stamp.img,format=raw,if=virtio \
		-kernel root/boot/vmlinux -initrd root/boot/initrd \
		-append "console=ttyS0 quiet norandmaps net.ifnames=0 mitigations=off rodata=off audit=0 \
			cryptomgr.notests no_timer_check tsc=reliable init_on_alloc=0 lsm=capability"
	printf '\nguest: down\n'
}

enter() {
	local response
	exec 3<>"/dev/tcp/10.0.1.$number/514"
	printf '%s\n' "${*@Q} </dev/null >/run/output 2>&1; echo \$?; exec cat /run/output" >&3
	# A guest that is reset does not close the connection.
	response=$(timeout 250 cat <&3)
	tail -n +2 <<<"$response"
	[ "${response%%$'\n'*}" = 0 ]
}

"${@:2}"
