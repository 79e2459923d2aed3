#!/usr/bin/env bash
# Follows pages as a reader does. Each block runs on its machines, in the order of the page, and
# must succeed. A machine has its own network, processes and files above this system's files.
# Needs root, nginx, curl, and what a lab needs.
#
#   tests/deploy/pages.sh PACKAGE.deb PAGE..
#
# The table of the first page lists the machines: name, address, and perhaps the address of a BMC.
# A block names its machines in its first line ("# at paris, third") or in a comment above it
# ("<!-- at paris -->"). "home" is where this test runs; "home/paris" is a node of the lab there.
# "<!-- tests/run PART -->" names the part of the tests that runs the block instead.
# With TIERCE_SHOW=1, the output of each block is shown.
# With TIERCE_ONCE=1, a block that fails is not tried again.
# INVITATION stands for the invitation that an earlier block has printed for that machine.
set -euo pipefail

WITHIN=${TIERCE_WITHIN:-60} # seconds for a block

if [ -z "${TIERCE_TUTORIAL:-}" ]; then
	pages=("${@:2}")
	exec unshare --mount --pid --net --fork --kill-child --mount-proc env TIERCE_TUTORIAL=1 \
		"$0" "$(realpath "$1")" "$(realpath "$(dirname "$0")/reader.sh")" "${pages[@]/#/$PWD/}"
fi
package=$1 reader=$2
shift 2

lab=/mnt/lab
mount -t tmpfs none /mnt
mkdir -p $lab /run/netns
mount -t tmpfs none /run/netns
ip link add lan type bridge
ip link set lan up

# A page that names a shared disk gets a loop device. The kernel frees it when this test ends.
if disk=$(cat "$@" | grep -o '/dev/disk/by-id/[a-z0-9-]*' | sort -u); then
	truncate -s 4M $lab/disk
	loop=$(losetup --find --show $lab/disk)
	exec 4<"$loop"
	losetup --detach "$loop"
	mount --mkdir -t tmpfs none /dev/disk
	mkdir /dev/disk/by-id
	ln -s "$loop" "$disk"
fi

# A page that names /srv/shared gets one folder there on all machines, as a cluster file system.
if grep -q /srv/shared "$@"; then mkdir $lab/shared; fi

# The package is installed once, into a layer that all machines have.
mkdir -p /mnt/installed/{root,new,work}
# shellcheck disable=SC2016 # words for that shell
env -i -C /mnt/installed PATH=/usr/sbin:/usr/bin:/sbin:/bin unshare --mount sh -ec '
	mount -t overlay overlay -o lowerdir=/,upperdir=new,workdir=work root
	mount -t tmpfs none root/run
	mount -t proc none root/proc
	mount --rbind /dev root/dev
	cp "$1" root/tmp/tierce.deb
	rm -f root/var/lib/man-db/auto-update # nobody reads the index of manual pages here
	chroot root dpkg -i /tmp/tierce.deb' sh "$package" >$lab/said 2>&1 || {
	cat $lab/said
	exit 1
}

make_machine() { # make_machine NAME ADDRESS
	local root=$lab/$1/root
	mkdir -p "$root" "$lab/$1/new" "$lab/$1/work"
	mount -t overlay overlay "$root" \
		-o "lowerdir=/mnt/installed/new:/,upperdir=$lab/$1/new,workdir=$lab/$1/work"
	mount -t tmpfs none "$root/run"
	mkdir "$root/run/lock"
	systemd-tmpfiles --root "$root" --create --prefix /run/postgresql
	mount --rbind /dev "$root/dev"
	if [ -d $lab/shared ]; then mount --mkdir --bind $lab/shared "$root/srv/shared"; fi
	ip netns add "$1"
	ip link add "to-$1" type veth peer name eth0 netns "$1"
	ip link set "to-$1" master lan up
	ip -n "$1" address add "$2/24" dev eth0
	ip -n "$1" link set eth0 up
	ip -n "$1" link set lo up
	ip -n "$1" route add default via 10.0.0.254
	rm -f "$root/etc/resolv.conf" # its server is out of reach, and lookups would wait
	# The service's name, and its page for probes.
	echo 10.0.0.100 web.example >>"$root/etc/hosts"
	mkdir -p "$root/var/www/html"
	echo well >"$root/var/www/html/health"
	# Its first process: it mounts /proc, waits for what others leave, and ends with this test.
	# shellcheck disable=SC2016 # words for the machine's own shell
	ip netns exec "$1" unshare --mount --pid --uts --ipc --fork --kill-child chroot "$root" \
		sh -c 'hostname "$1"; mount -t proc none /proc; mount -t sysfs none /sys;
			echo $$ >/run/first; while sleep 1; do :; done' sh "$1" &
	until [ -s "$root/run/first" ]; do sleep 0.05; done
	echo $! >"$lab/$1/pid"
	disown # a BMC may kill it
}

on() { # on NAME WORD..: runs it there
	local first
	# A lab makes machines of its own, which a changed root would not let it enter.
	if [ "$1" = home ]; then
		env -i --chdir=$lab/home PATH="$lab/spare/root/usr/bin:/usr/sbin:/usr/bin:/sbin:/bin" \
			HOME=$lab/home LC_ALL=C.UTF-8 "${@:2}"
		return
	fi
	first=$(pgrep --parent "$(cat "$lab/$1/pid")")
	nsenter --target "$first" --mount --pid --net --uts --ipc --root \
		env -i --chdir=/root PATH=/usr/sbin:/usr/bin:/sbin:/bin HOME=/root LC_ALL=C.UTF-8 "${@:2}"
}

mkdir -p $lab/home/root
# The tour has two machines of its own, which belong to no cluster of the tutorial.
while read -r -u 3 machine address bmc; do
	make_machine "$machine" "$address"
	case $bmc in 10.*)
		ip address add "$bmc/24" dev lan
		"${reader%/*}/bmc.sh" "$lab/$machine" "$bmc" &
		;;
	esac
done 3< <(
	awk -F' *[|] *' '$3 ~ /^10[.]/ { print $2, $3, $4 }' "$1"
	if grep -q 'at spare' "$@"; then printf '%s\n' 'spare 10.0.0.4' 'booth 10.0.0.5'; fi
)

# A machine, or a node of its lab.
at() { # at PLACE FILE..: runs the files there as one
	local inside=()
	case $1 in */*) inside=(tierce lab exec "${1#*/}") ;; esac
	# A block that waits for the service must not wait for ever.
	on "${1%%/*}" timeout $((WITHIN * 3)) "${inside[@]}" sh -eu -c "$(cat "${@:2}")" sh "$1"
}

# Blocks as files, numbered; the machine in the first line.
awk -v lab=$lab '/^<!-- .* -->$/ { above = substr($0, 6, length($0) - 9) }
	/^```sh$/ {
		inside = 1; file = sprintf("%s/block-%02d", lab, ++count)
		if (above) print "# reader " above > file
		next
	}
	/^```$/ { inside = 0; above = "" } inside { print > file }' "$@"

# run_block MACHINE BLOCK
run_block() {
	local machine=$1 block=$2 files=("$lab/typed") begun=$SECONDS invitation
	if ! [ -d "$lab/${machine%%/*}/root" ]; then
		echo "FAILED: a block names no machine: $(head -2 "$block")"
		exit 1
	fi
	if grep -q '^# reader' "$block"; then files=("$reader" "$lab/typed"); fi
	invitation=$(sed -n "/^# at ${machine%%/*}\$/{n;s/^tierce join //p;}" $lab/printed)
	sed "s/INVITATION/$invitation/" "$block" >$lab/typed
	# Members that have just been started need a moment to meet. A reader tries again, too.
	until at "$machine" "${files[@]}" </dev/null >$lab/said 2>$lab/errors; do
		if [ -n "${TIERCE_ONCE:-}" ] || [ $((SECONDS - begun)) -ge "$WITHIN" ]; then
			echo "FAILED: at $machine, $(cat "$block")"
			tail -n 30 $lab/said $lab/errors "$lab"/*/root/var/log/tierce-*.log
			exit 1
		fi
		[ -z "${TIERCE_SHOW:-}" ] || cat $lab/errors
		sleep 1
	done
	cat $lab/said >>$lab/printed
	[ -z "${TIERCE_SHOW:-}" ] || cat $lab/errors $lab/said
	printf 'pages: %-11s %s (%d s)\n' "$machine" "$title" $((SECONDS - begun))
}

: >$lab/printed
for block in "$lab"/block-*; do
	title=$(sed -n 2p "$block" | cut -c 1-60)
	if grep -q '^# reader tests/run' "$block"; then
		printf 'pages: %s runs %s\n' "$(sed -n '1s/^# reader //p' "$block")" "$title"
		continue
	fi
	machines=$(sed -En '1s/^# (reader )?at //p' "$block" | tr -d ,)
	for machine in ${machines:-none}; do run_block "$machine" "$block"; done
done
