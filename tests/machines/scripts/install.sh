#!/bin/sh
# Installs the packages into LAYER/upper, an overlay layer that all machines share.
# The caller provides private mount, process and network namespaces.
#
#   install.sh IMAGE PACKAGE LAYER LAB_PACKAGE
set -eu
rm -rf "$3"
mkdir -p "$3/upper" "$3/work" "$3/root"
cd "$3"
mount -t overlay overlay -o "lowerdir=$1/root,upperdir=upper,workdir=work,volatile" root
mount -t proc none root/proc
cp "$2" root/opt/tierce.deb
cp "$4" root/opt/tierce-lab.deb
# deploy/package puts it beside the main package. Only one page installs it.
arbitrator=${2%/*}/tierce-arbitrator_${2##*/tierce_}
if [ -e "$arbitrator" ]; then cp "$arbitrator" root/opt/tierce-arbitrator.deb; fi
env -i PATH=/usr/sbin:/usr/bin chroot root dpkg -i /opt/tierce.deb /opt/tierce-lab.deb >log
