#!/usr/bin/env bash
# Tests the RPM package as a user would meet it. It is checked by rpmlint, installed on an overlay
# of this system, used, and removed without a trace. Debian provides its dependencies here, so rpm
# does not check them. Needs root.
#
#   tests/deploy/rpm.sh PACKAGE.rpm LAB.rpm ARBITRATOR.rpm SYMBOLS.rpm
set -euo pipefail

if [ -z "${TIERCE_RPM:-}" ]; then
	# Debian's rpmlint would take the symbols for unstripped libraries.
	rpmlint --strict --config "$(dirname "$0")/../../deploy/rpm/rpmlint.toml" "${@:1:3}"
	exec unshare --mount --pid --net --fork --kill-child --mount-proc \
		env TIERCE_RPM=1 "$0" "$@"
fi

ip link set lo up
root=/mnt/root
mount -t tmpfs none /mnt
mkdir /mnt/new /mnt/work $root
mount -t overlay overlay -o lowerdir=/,upperdir=/mnt/new,workdir=/mnt/work $root
mount -t tmpfs none $root/run
mount -t proc none $root/proc
mount --rbind /dev $root/dev
cp "$1" $root/run/tierce.rpm
cp "$2" $root/run/tierce-lab.rpm
cp "$3" $root/run/tierce-arbitrator.rpm
cp "$4" $root/run/symbols.rpm

inside() { chroot $root env -i PATH=/usr/sbin:/usr/bin:/sbin:/bin HOME=/root LC_ALL=C.UTF-8 "$@"; }
# The files that the package changed, except rpm's database, accounts (which stay), and Debian's
# links to init scripts.
files() {
	find /mnt/new ! -type d -printf '%P\n' |
		grep -vE '^var/lib/rpm/|^root/\.rpmdb/|^etc/(\.pwd\.lock|(g?shadow|group|passwd)-?)$' |
		grep -vE '^tmp/|^etc/rc[0-6]\.d/' | sort
}

inside rpm --install --nodeps /run/{tierce-arbitrator,symbols}.rpm
[ ! -e /mnt/new/usr/bin/tierce ]
[ "$(inside stat -c %U:%a /var/lib/tierce-arbitrator)" = tierce:700 ]
inside systemctl --quiet is-enabled tierce-arbitrator
"$(dirname "$0")/symbols.sh" $root tierce-arbitrator
inside rpm --erase tierce-arbitrator tierce-debuginfo
# The main package must create them too.
inside rmdir /var/lib/tierce-arbitrator
sed -i '/^tierce:/d' $root/etc/{passwd,shadow,group,gshadow}

inside rpm --install --nodeps /run/tierce.rpm
inside grep -q '^==== aws-lc-sys' /usr/share/doc/tierce/third-party-crates.txt
[ ! -e /mnt/new/usr/bin/tierce-lab ]
inside rpm --install --nodeps /run/tierce-lab.rpm
# The installed files match the package's own list.
inside rpm --verify --nodeps tierce tierce-lab
inside tierce config check /usr/share/doc/tierce/examples/agent.toml >/dev/null
inside getent passwd tierce >/dev/null
inside tierce drill run lab --fault kill >/mnt/said || {
	cat /mnt/said
	exit 1
}
inside rpm --erase tierce tierce-lab
left=$(files || true) # grep says so when there are none
[ -z "$left" ] || {
	printf 'FAILED: left by the package:\n%s\n' "$left"
	exit 1
}
echo "rpm: installed, used, removed"
