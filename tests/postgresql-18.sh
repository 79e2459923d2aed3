#!/usr/bin/env bash
# Fetches Debian 13's pgBackRest into DIR/pgbackrest, and checks that PostgreSQL 18 is usable.
# `tests/run long` has put that into DIR/server.
#
#   tests/postgresql-18.sh DIR
set -euo pipefail

dir=$(realpath -m "${1:?the folder that gets them}")
"$(dirname "$0")/debian.sh" "$dir/pgbackrest" pgbackrest /usr/bin/pgbackrest
if ! runuser -u postgres -- test -x "$dir/server/bin/postgres"; then
	echo "the user postgres cannot read $dir; set CARGO_TARGET_DIR to a public folder" >&2
	exit 77
fi
