#!/usr/bin/env bash
# Unpacks Debian's Rust with its library for arm64, as DIR/rustc. It installs nothing, because that
# would add an architecture to this machine.
#
#   tests/deploy/cross-rust.sh DIR
set -euo pipefail

dir=$(realpath -m "${1:?the folder that gets it}")
if [ -x "$dir/rustc" ]; then exit 0; fi

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
mkdir -p "$work/lists/partial" "$dir"
cd "$work"
options=(-qq -o "Dir::State::lists=$work/lists" -o "Dir::Cache=$work" -o APT::Sandbox::User=root
	-o "APT::Architectures=$(dpkg --print-architecture),arm64" -o Acquire::Languages=none)
download() { apt-get "${options[@]}" download "$@"; }
# dependency PACKAGE PREFIX: the names of these packages change with their versions
dependency() { dpkg-deb --field "$1"_*.deb Depends | grep -o "$2[^ ,]*"; }

apt-get "${options[@]}" update
download rustc-web libstd-rust-web-dev
library=$(dependency libstd-rust-web-dev libstd-rust)
download "$library"
llvm=$(dependency "$library" libllvm)
download "$llvm" libz3-4 libstd-rust-web-dev:arm64 "$library:arm64"
for archive in *.deb; do dpkg-deb --extract "$archive" "$dir"; done
install /dev/stdin "$dir/rustc" <<END
#!/bin/sh
export LD_LIBRARY_PATH="$dir/usr/lib/$(uname -m)-linux-gnu:$dir/usr/lib"
exec "$dir/usr/bin/rustc" --sysroot "$dir/usr" "\$@"
END
