#!/usr/bin/env bash
# Checks those artefacts of `deploy/package release` that the part `deploy` does not. Needs root.
#
#   tests/deploy/release.sh FOLDER
set -euo pipefail

here=$(realpath "$(dirname "$0")")
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
trap 'echo "FAILED: $BASH_COMMAND"' ERR
cd "$1"
sha256sum -- tierce* | diff - SHA256SUMS

# Each bill has the TLS library, and none has a library of the tests.
for bill in *.cdx.json; do
	jq -e '[.components[].name] | index("aws-lc-sys") and (index("proptest") | not)' "$bill"
done >/dev/null

tar -C "$work" --strip-components 1 -xf tierce-*-"$(uname -m)".tar.gz
DESTDIR=$work/root "$work/deploy/install" "$work/bin"
grep -q '^==== aws-lc-sys' "$work/root/usr/share/doc/tierce/third-party-crates.txt"
tar -C "$work/root/usr/lib" -xf tierce-*-symbols.tar.gz
"$here/symbols.sh" "$work/root" tierce-agent

lintian --allow-root --fail-on error,warning tierce-arbitrator_*_arm64.deb
"$here/arm64.sh" tierce-arbitrator_*_arm64.deb "$work/root/usr/bin"
du -k -- *
