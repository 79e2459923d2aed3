#!/bin/bash
# A dracut module for the initramfs of a crash kernel. It tells the other nodes that this one has
# crashed: crash-dumps.md. It joins the modules with which Red Hat and SUSE save a dump.

check() {
	require_binaries /usr/bin/tierce-dump || return 1
	case " ${dracutmodules:-} ${add_dracutmodules:-} ${force_add_dracutmodules:-} " in
	*" kdumpbase "* | *" kdump "*) return 0 ;;
	*) return 255 ;;
	esac
}

install() {
	inst_multiple /usr/bin/tierce-dump
	# shellcheck disable=SC2154 # dracut's
	inst_hook pre-udev 10 "$moddir/announce.sh"
}
