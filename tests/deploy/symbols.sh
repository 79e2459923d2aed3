#!/usr/bin/env bash
# Checks that an installed program is stripped, and that its symbols are where debuggers look.
#
#   tests/deploy/symbols.sh ROOT PROGRAM
set -euo pipefail

program=$1/usr/bin/$2
id=$(LC_ALL=C readelf --notes "$program" | grep -oP 'Build ID: \K.*')
[ -z "$(nm --quiet "$program")" ]
nm --no-sort "$1/usr/lib/debug/.build-id/${id:0:2}/${id:2}.debug" | grep ' main$' >/dev/null
