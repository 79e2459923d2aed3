#!/usr/bin/env bash
# Fetches Debian's container runtime into DIR/debian. It installs nothing, because Debian's package
# would start containerd on this machine.
#
#   tests/kubernetes/fetch.sh DIR
set -euo pipefail

dir=$(realpath -m "${1:?the folder that gets them}")
if [ -e "$dir/complete" ]; then exit 0; fi

rm -rf "$dir/debian" "$dir/archives"
mkdir -p "$dir/archives"
cd "$dir/archives"
apt-get download -qq -o APT::Sandbox::User=root containerd runc containernetworking-plugins
for archive in *.deb; do dpkg-deb -x "$archive" "$dir/debian"; done
rm -r "$dir/archives"
touch "$dir/complete"
