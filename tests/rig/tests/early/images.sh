#!/usr/bin/env bash
# Builds an initramfs with the real tool, and a root file system for it. The host stays as it is.
#
#   unshare -m images.sh dracut|initramfs-tools PROGRAMS KERNEL DIR
#
# KERNEL is the folder of tests/guest.sh. DIR gets `initramfs`, `root.img` and a stripped `tierce`.
# With dracut, root has systemd and the agent's unit. Otherwise it has busybox, and boots fast.
# $GUEST_SHELL is the script that answers the test.
set -euo pipefail

tool=$1 programs=$2 kernel=$3
deploy=$(realpath "$(dirname "$0")/../../../../deploy")
version=$(cat "$kernel/version")
cd "$4"
mkdir work
mount -t tmpfs work work
cd work

# ---- the system on which the tool runs
cp -r "$deploy/files/usr" .
mkdir -p usr/{bin,sbin} etc/tierce boot conf/{conf.d,hooks,scripts}
for file in bin/tierce{,-agent,-guard} sbin/fence_tierce_{ipmi,redfish}; do
	strip -o "usr/$file" "$programs/${file#*/}"
done
cp usr/bin/tierce ..
touch etc/tierce/early-start
echo CONFIG_RD_GZIP=y >"boot/config-$version"
# Only the modules that a guest needs, and without the type information that is slow to load.
modules=(virtio_pci virtio_blk virtio_net crc32c_generic)
modprobe -C /dev/null -S "$version" -d "$kernel" -aD "${modules[@]}" ext4 i6300esb |
	awk '$1 == "insmod" { print $2 }' | sort -u | while read -r file; do
	mkdir -p "$(dirname "usr${file#"$kernel"}")"
	objcopy -R .BTF "$file" "usr${file#"$kernel"}"
done
cp "$kernel/lib/modules/$version"/modules.{order,builtin,builtin.modinfo} "usr/lib/modules/$version"
depmod -b usr "$version"
for dir in usr etc boot; do mount -t overlay -o "lowerdir=$PWD/$dir:/$dir" overlay "/$dir"; done

# An emulator needs seconds to unpack an image, so neither is compressed.
if [ "$tool" = dracut ]; then
	dracut --quiet --no-hostonly --no-compress --nostrip --nohardlink --no-early-microcode \
		--tmpdir "$PWD" --modules "dash base fs-lib rootfs-block network-legacy" \
		--add-drivers "${modules[*]}" --kver "$version" "$PWD/../initramfs"
else
	printf '%s\n' MODULES=list BUSYBOX=y COMPRESS=gzip COMPRESSLEVEL=1 FSTYPE=ext4 RESUME=none \
		>conf/initramfs.conf
	printf '%s\n' "${modules[@]}" >conf/modules
	TMPDIR=$PWD mkinitramfs -d "$PWD/conf" -o packed "$version"
	gzip -dc packed >../initramfs
fi

# ---- the shared root
mkdir -p root/{dev,proc,sys,run,tmp,data,etc/tierce,var/lib/tierce,usr/{bin,sbin,lib,lib64}}
ln -s usr/{bin,sbin,lib,lib64} root
cp "$kernel/busybox" root/bin
chroot root /bin/busybox --install -s /bin
echo ID=test >root/etc/os-release
cat >root/service <<END
mount -o remount,rw /
echo "root is mounted" >/dev/console
while :; do
	dir=/data/\$((RANDOM % 20))
	rm -rf \$dir; mkdir \$dir; head -c \$RANDOM /bin/busybox >\$dir/\$RANDOM
	[ \$((RANDOM % 2)) = 0 ] || sync
	sleep 0.3
done &
$GUEST_SHELL
END
if [ "$tool" = dracut ]; then
	units=root/etc/systemd/system
	files=(/lib/systemd/systemd{,-shutdown} /bin/{systemctl,mount,umount,tierce,tierce-agent})
	ln -s /lib/systemd/systemd root/sbin/init
	ln -s /var/lib/tierce/agent.toml root/etc/tierce
	echo 0123456789abcdef0123456789abcdef >root/etc/machine-id
	mkdir -p $units
	cp "$deploy/systemd/tierce-agent.service" /lib/systemd/system/systemd-reboot.service \
		/lib/systemd/system/{reboot,shutdown,umount,final,sysinit}.target $units
	ln -s reboot.target $units/ctrl-alt-del.target
	# The guest has no journal, and its emulated processor may stand still for seconds.
	mkdir $units/tierce-agent.service.d
	printf '%s\n' '[Service]' StandardOutput=tty WatchdogSec=1min \
		>$units/tierce-agent.service.d/guest.conf
	printf '%s\n' '[Unit]' 'Wants=tierce-agent.service test.service' >$units/default.target
	ln -s /dev/vda root/own-disk # without udev, systemd would wait for a path in /dev
	printf '%s\n' '[Mount]' What=/own-disk Where=/var/lib/tierce >$units/var-lib-tierce.mount
	printf '%s\n' '[Service]' 'ExecStart=/bin/sh /service' StandardOutput=tty >$units/test.service
	echo '/dev/vdb / ext4 defaults 0 1' >root/etc/fstab
else
	files=(/bin/tierce)
	ln -s /bin/busybox root/sbin/init
	printf '%s\n' '::once:/bin/sh /service' '::ctrlaltdel:/bin/reboot -f' >root/etc/inittab
fi
{ printf '%s\n' "${files[@]}" && ldd "${files[@]}" | grep -oP '/\S+(?= \(0x)'; } | sort -u |
	xargs -I{} install -D {} root{}
mkfs.ext4 -q -b 4096 -d root ../root.img "$(($(du -sm root | cut -f1) + 48))M"
