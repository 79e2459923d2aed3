#!/bin/bash
# A dracut module for machines whose initramfs has a network. It blocks their service addresses
# before the network comes up. To enable it, set add_dracutmodules+=" tierce ", and rebuild the
# initramfs after each change of agent.toml.

check() {
	require_binaries /usr/bin/tierce-agent || return 1
	return 255
}

installkernel() {
	hostonly='' instmods nf_tables nft_reject_inet nft_reject_ipv4 nft_reject_ipv6
}

install() {
	inst_multiple /usr/bin/tierce-agent /etc/tierce/agent.toml
	# shellcheck disable=SC2154 # dracut's
	inst_hook pre-udev 10 "$moddir/shut.sh"
}
