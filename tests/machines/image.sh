#!/usr/bin/env bash
# Builds the root file system of the test machines in DIR/root, unless it is up to date: Debian 13
# with all that the pages need. No server starts by itself. PACKAGEs replace the usual servers.
#
#   tests/machines/image.sh DIR [PACKAGE..]
set -euo pipefail

BASE=(systemd systemd-sysv dbus kmod iproute2 nftables procps psmisc curl jq e2fsprogs nginx)
PACKAGES=(
	resource-agents iputils-arping fence-agents-ipmilan ipmitool # the tutorials
	bzip2 pacemaker-cli-utils bird2 bind9 knot unbound frr       # the tour
	postgresql patroni python3-etcd etcd-server mariadb-server mariadb-backup
	samba ctdb smbclient tdb-tools ethtool iptables
	slapd ldap-utils haproxy cron
	ansible-core python3-apt dropbear-bin openssh-client
)

dir=$(realpath -m "${1:?the folder of the image}")
root=$dir/root
if [ $# -gt 1 ]; then PACKAGES=("${@:2}"); fi
recipe() { cat "$0" && echo "# ${PACKAGES[*]}"; }
if recipe | cmp -s - "$dir/recipe"; then exit 0; fi
rm -rf --one-file-system "$root" "$dir/recipe"
mkdir -p "$dir"

# The ordinary day and the year install these packages again.
# shellcheck disable=SC2016 # for the hook's shell
download='cd "$1/opt" &&
	APT_CONFIG=$MMDEBSTRAP_APT_CONFIG apt-get download nginx postgresql-17 booth'
mirror=$("$(dirname "$0")/../mirror.sh")
unshare --mount --pid --fork --kill-child --mount-proc \
	mmdebstrap --variant=apt --include="${BASE[*]} ${PACKAGES[*]}" --customize-hook="$download" \
	--dpkgopt=force-unsafe-io --dpkgopt='path-exclude=/usr/share/locale/*' \
	trixie "$root" "deb $mirror trixie main" </dev/null

rm -f "$root"/etc/systemd/system/{multi-user,timers,sockets}.target.wants/* "$root/etc/resolv.conf"
systemctl --root="$root" --quiet enable systemd-networkd
systemctl --root="$root" --quiet mask getty.target modprobe@.service \
	sys-kernel-{config,debug,tracing}.mount
touch "$root"/{etc,var}/.updated
sed -i 's/^worker_processes.*/worker_processes 1;/' "$root/etc/nginx/nginx.conf"
echo well >"$root/var/www/html/health"
recipe >"$dir/recipe"
