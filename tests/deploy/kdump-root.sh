#!/usr/bin/env bash
# Makes the disk of a guest: a small Debian with systemd and kdump-tools, and with our programs and
# units. Its address is 10.77.0.1. Needs root.
#
#   tests/deploy/kdump-root.sh DISK KERNEL PROGRAM..     KERNEL: the folder of tests/guest.sh
set -euo pipefail

disk=$1 kernel=$2
shift 2
version=$(cat "$kernel/version")
units=$(dirname "$0")/../../deploy/systemd
# The system stays beside the kernel, because making it takes a minute.
root=$kernel/debian

if [ ! -e "$root/var/lib/kdump/initrd.img-$version" ]; then
	rm -rf "$root"
	# shellcheck disable=SC2016 # words of apt
	apt-get indextargets --format 'deb $(SITE) $(RELEASE) $(COMPONENT)' 'Origin: Debian' \
		'Created-By: Packages' | sort -u |
		mmdebstrap --quiet --variant=essential \
			--include=systemd-sysv,udev,ifupdown,initramfs-tools,kdump-tools,procps \
			"$(. /etc/os-release && echo "$VERSION_CODENAME")" "$root" -
	cp -al "$kernel/lib/modules" "$root/lib/"
	cp "$kernel/vmlinuz" "$root/boot/vmlinuz-$version"
	echo CONFIG_RD_GZIP=y >"$root/boot/config-$version"
	printf 'MODULES=list\nCOMPRESS=gzip\nCOMPRESSLEVEL=1\n' >"$root/etc/initramfs-tools/conf.d/guest"
	printf '%s\n' virtio_pci virtio_blk virtio_net ext4 >"$root/etc/initramfs-tools/modules"
	printf 'auto eth0\niface eth0 inet static\naddress 10.77.0.1/24\n' >"$root/etc/network/interfaces"
	echo '/dev/vda / ext4 defaults 0 0' >"$root/etc/fstab"
	echo USE_KDUMP=1 >>"$root/etc/default/kdump-tools"
	chroot "$root" /etc/kernel/postinst.d/kdump-tools "$version"
fi

# Without this copy, kdump-config makes the initramfs again, which takes an emulator minutes.
cp "$root/etc/kdump/sysctl.conf" "$root/var/lib/kdump/latest_sysctls-$version"
for program; do strip -o "$root/usr/bin/${program##*/}" "$program"; done
cp "$units/tierce-dump.service" "$root/lib/systemd/system/"
mkdir -p "$root/lib/systemd/system/kdump-tools-dump.service.wants"
ln -sf ../tierce-dump.service "$root/lib/systemd/system/kdump-tools-dump.service.wants/"
mkfs.ext4 -q -d "$root" "$disk" 1G
