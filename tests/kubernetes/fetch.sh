#!/usr/bin/env bash
# Fetches Kubernetes from conda-forge into DIR/conda, and Debian's container runtime into
# DIR/debian. It installs nothing, because Debian's package would start containerd on this machine.
#
#   tests/kubernetes/fetch.sh DIR
set -euo pipefail

VERSION=1.34

dir=$(realpath -m "${1:?the folder that gets them}")
if grep -qsxF "$VERSION" "$dir/complete"; then exit 0; fi

rm -rf "$dir/conda" "$dir/debian" "$dir/archives"
mkdir -p "$dir/archives"
micromamba create --quiet --yes --prefix "$dir/conda" --channel conda-forge \
	"kubernetes-server=$VERSION" "kubernetes-client=$VERSION"
cd "$dir/archives"
apt-get download -qq -o APT::Sandbox::User=root containerd runc containernetworking-plugins
for archive in *.deb; do dpkg-deb -x "$archive" "$dir/debian"; done
rm -r "$dir/archives"
echo "$VERSION" >"$dir/complete"
