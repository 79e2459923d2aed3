#!/bin/busybox sh
# shellcheck shell=dash
# The first process of the guest. It moves to a disk, because runc cannot pivot out of an initramfs.
set -e

/bin/busybox --install -s /bin
mkdir -p /dev /new-root
mount -t devtmpfs devtmpfs /dev
# Some modules are for processors that the emulator lacks.
for module in /modules/*; do insmod "$module" || true; done
mount -t ext4 /dev/vda /new-root
exec switch_root /new-root /init
