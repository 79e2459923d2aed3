#!/bin/bash
# Lets the initramfs mount root only with a ticket, if /etc/tierce/early-start exists.
# See /usr/share/doc/tierce/how-to/early-start.md.
# shellcheck disable=SC2154 # dracut's variables

check() {
	[[ -e $dracutsysrootdir/etc/tierce/early-start ]] || return 255
}

# It names no dependencies. dracut would leave this module out if one were missing, and that image
# would mount root without the ticket. /usr/lib/dracut/dracut.conf.d/50-tierce.conf adds them.

installkernel() {
	# Intel's watchdog appears only behind lpc_ich or i2c_i801.
	hostonly='' instmods ext4 '=drivers/watchdog' lpc_ich i2c_i801 ipmi_si ipmi_watchdog
}

install() {
	local early=/usr/share/tierce/early units=$initdir$systemdsystemunitdir files unit
	if ! dracut_module_included dracut-systemd || ! dracut_module_included network; then
		dfatal "tierce-root needs the modules dracut-systemd and network"
		exit 1
	fi
	$early/files.sh >"$initdir/etc/tierce-early.files"
	mapfile -t files <"$initdir/etc/tierce-early.files"
	inst_multiple "${files[@]}" $early/wait.sh blkid ln mkdir mount sleep umount
	inst_script "$moddir/hold.sh" $early/hold.sh
	inst_hook pre-udev 00 "$moddir/only-block.sh"
	echo rd.neednet=1 >"$initdir/etc/cmdline.d/91-tierce-root.conf"
	dracut_need_initqueue

	inst_simple "$moddir/tierce-root.service" "$systemdsystemunitdir/tierce-root.service"
	for unit in {sysroot,sysusr-usr}.mount dracut-{pre-mount,mount}.service \
		systemd-{fsck-root,fsck-usr,fsck@,hibernate-resume,hibernate-resume@}.service; do
		mkdir -p "$units/$unit.d"
		printf '%s\n' '[Unit]' {Requires,After}=tierce-root.service >"$units/$unit.d/tierce.conf"
	done
}
