#!/usr/bin/env bash
# Fetches PostgreSQL 18 from conda-forge into DIR/server, and Debian 13's pgBackRest into
# DIR/pgbackrest. It installs nothing.
#
#   tests/postgresql-18.sh DIR
set -euo pipefail

dir=$(realpath -m "${1:?the folder that gets them}")
if [ ! -x "$dir/server/bin/postgres" ]; then
	micromamba create --quiet --yes --prefix "$dir/server" --channel conda-forge postgresql=18
fi
"$(dirname "$0")/debian.sh" "$dir/pgbackrest" pgbackrest /usr/bin/pgbackrest
if ! runuser -u postgres -- test -x "$dir/server/bin/postgres"; then
	echo "the user postgres cannot read $dir; set CARGO_TARGET_DIR to a public folder" >&2
	exit 77
fi
