#!/usr/bin/env bash
# Fetches Valkey from conda-forge, because Debian 12 has only Redis. It installs nothing.
# Everything goes into one folder, and DIR/bin has the programs.
#
#   tests/valkey.sh DIR
set -euo pipefail

VERSION=9.1.0

dir=$(realpath -m "${1:?the folder that gets it}")
if "$dir/bin/valkey-server" --version 2>/dev/null | grep -qF "v=$VERSION "; then exit 0; fi
if ! command -v micromamba >/dev/null; then
	echo "valkey.sh: micromamba is not installed; or put Valkey $VERSION into $dir/bin" >&2
	exit 69
fi

echo "fetching Valkey $VERSION (some 20 MB, once)" >&2
rm -rf "$dir"
if ! micromamba create -q -y -p "$dir" -c conda-forge "valkey-server=$VERSION" >&2; then
	rm -rf "$dir"
	echo "valkey.sh: Valkey $VERSION could not be fetched from conda-forge, see above" >&2
	exit 69
fi
