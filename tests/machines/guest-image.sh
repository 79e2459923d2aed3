#!/usr/bin/env bash
# Builds the image for the pages that have a guest, unless it is up to date. It has podman and the
# rig's kernel instead of the servers, because each guest copies its root to a disk.
# PACKAGEs replace podman.
#
#   tests/machines/guest-image.sh DIR KERNEL_DIR [PACKAGE..]
set -euo pipefail

here=$(dirname "$0") root=${1:?the folder of the image}/root kernel=${2:?the folder of the kernel}
"$here/../guest.sh" "$kernel"
packages=(libpam-systemd podman crun socat)
if [ $# -gt 2 ]; then packages=("${@:3}"); fi
"$here/image.sh" "$1" udev "${packages[@]}"
cp -au "$kernel/lib/modules" "$root/usr/lib"
cp -u "$kernel/vmlinux" "$root/boot"

initrd=$(mktemp -d)
trap 'rm -rf "$initrd"' EXIT
mkdir "$initrd"/{dev,root}
cp "$kernel/busybox" "$initrd"
{
	echo '#!/busybox sh'
	modprobe --dirname "$kernel" --set-version "$(<"$kernel/version")" --show-depends \
		--all virtio_pci virtio_blk ext4 | awk '$1 == "insmod" && !seen[$2]++ { print $2 }' |
		while read -r module; do
			cp "$module" "$initrd"
			echo "/busybox insmod /${module##*/}"
		done
	echo '/busybox mount -t devtmpfs none /dev'
	echo '/busybox mount -t ext4 /dev/vda /root'
	echo 'exec /busybox switch_root /root /sbin/init'
} >"$initrd/init"
chmod +x "$initrd/init"
(cd "$initrd" && find . | ./busybox cpio -o -H newc) >"$root/boot/initrd"
