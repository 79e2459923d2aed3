#!/usr/bin/env bash
# Fetches what the rig's guests run: Debian's kernel, its static busybox, and DRBD's tools. It
# installs nothing.
#
#   tests/guest.sh DIR
#
# DIR then holds vmlinuz (as shipped), vmlinux (unpacked, because an emulator needs seconds for
# that), the kernel's version, lib/modules, busybox and drbd/.
set -euo pipefail

dir=$(realpath -m "${1:?the folder that gets them}")
mkdir -p "$(dirname "$dir")"
exec 9>"$dir.lock" # several tests may ask at once
flock 9
if [ -s "$dir/version" ] && [ -d "$dir/drbd" ]; then exit 0; fi

work=$(mktemp -d "$dir.XXXXXX")
trap 'rm -rf "$work"' EXIT
cd "$work"
# The kernel for clouds starts faster, but it has no driver for a hardware watchdog.
kernel=$(apt-cache depends linux-image-amd64 | grep -om1 'linux-image-[0-9][^ ]*') || true
echo "fetching ${kernel:-the kernel} and busybox-static (some 70 MB, once)" >&2
if [ -z "$kernel" ] ||
	! apt-get download -qq -o APT::Sandbox::User=root "$kernel" busybox-static drbd-utils; then
	echo "guest.sh: Debian's kernel for amd64 could not be fetched; try apt-get update" >&2
	exit 69
fi

mkdir root new
dpkg-deb -x busybox-static_*.deb root
dpkg-deb --fsys-tarfile "$kernel"_*.deb |
	tar -x -C root --exclude={gpu,media,sound,wireless,infiniband,ethernet,usb,iio,staging,doc}
version=${kernel#linux-image-}
mv "$(find root -path '*bin/busybox')" new/busybox
mv "root/boot/vmlinuz-$version" new/vmlinuz
mkdir new/lib new/drbd
dpkg-deb -x drbd-utils_*.deb root
find root -type f -regex '.*/\(sbin\|lib/drbd\)/drbd\(adm\|setup\|meta\)\(-84\)?' \
	-exec mv -t new/drbd {} +
mv "$(find root -type d -path '*/lib/modules')" new/lib/modules
depmod -b new "$version"

# The header of a bzImage says where the packed kernel is. Its last four bytes are its length.
number() { od -An -t "u$2" -j "$1" -N "$2" new/vmlinuz | tr -d ' '; }
start=$((($(number 497 1) + 1) * 512 + $(number 584 4)))
dd if=new/vmlinuz of=packed iflag=skip_bytes,count_bytes skip="$start" \
	count=$(($(number 588 4) - 4)) status=none
xz -dc packed >new/vmlinux 2>/dev/null || zstd -qdc packed >new/vmlinux
echo "$version" >new/version
rm -rf "$dir"
mv new "$dir"
