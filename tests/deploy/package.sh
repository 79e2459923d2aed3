#!/usr/bin/env bash
# Tests the Debian package as a user would meet it: installed into a clean system, configured,
# upgraded while it serves, removed and purged. The test builds that system from Debian's mirror,
# and deletes it afterwards. Needs root.
#
#   tests/deploy/package.sh PACKAGE.deb LAB.deb ARBITRATOR.deb ARBITRATOR_SYMBOLS.deb
set -euo pipefail

ROOT=/mnt/root
SHELLS=(dash bash "busybox sh")
failures=0

fail() {
	failures=$((failures + 1))
	printf 'FAILED: %s\n' "$*"
}

# A minimal Debian: no service manager, no apt, and nothing that the package does not depend on.
make_root() {
	local sources
	mount -t tmpfs none /mnt
	# shellcheck disable=SC2016 # words of apt
	sources=$(apt-get indextargets --format 'deb $(SITE) $(RELEASE) $(COMPONENT)' \
		'Origin: Debian' 'Created-By: Packages' | sort -u)
	mmdebstrap --quiet --variant=essential \
		--include=busybox,dbus,dracut-core,systemd-standalone-sysusers,systemd-standalone-tmpfiles \
		"$(. /etc/os-release && echo "$VERSION_CODENAME")" "$ROOT" - <<<"$sources"
}

case "${TIERCE_DEPLOY_LAB:-}" in
"")
	exec unshare --mount --pid --fork --kill-child --mount-proc \
		env TIERCE_DEPLOY_LAB=mirror "$0" "$@"
	;;
mirror)
	if ! said=$(make_root 2>&1); then
		printf 'SKIPPED: deploy: no clean system can be made from the mirror that apt has here: %s\n' \
			"$(tail -3 <<<"$said")"
		exit 0
	fi
	exec unshare --net env TIERCE_DEPLOY_LAB=none "$0" "$@"
	;;
esac

inside() {
	chroot "$ROOT" env -i PATH=/usr/sbin:/usr/bin:/sbin:/bin HOME=/root LC_ALL=C.UTF-8 "$@"
}

ip link set lo up
mount -t proc none "$ROOT/proc"
mount --rbind /dev "$ROOT/dev"
cp "$1" "$ROOT/tmp/tierce.deb"
cp "$2" "$ROOT/tmp/tierce-lab.deb"
cp "$3" "$ROOT/tmp/tierce-arbitrator.deb"
cp "$4" "$ROOT/tmp/symbols.deb"

# Everything that is there, but for what dpkg notes for itself, and accounts, which stay.
files() {
	inside find / -xdev -path /tmp -prune -o -path /var/lib/dpkg -prune -o -print |
		grep -vxE '/var/log/dpkg.log|/etc/(\.pwd\.lock|g?shadow|[a-z]+-)' | sort
}

has_notices() {
	zgrep -q '^==== aws-lc-sys.*/aws-lc/LICENSE' "$ROOT/usr/share/doc/$1"/third-party-crates.* ||
		fail "$1 lacks the notices of its libraries"
}

test_install() {
	files >/mnt/before
	inside dpkg -i /tmp/tierce.deb >/mnt/said 2>&1 || fail "dpkg -i: $(cat /mnt/said)"
	if running; then fail "something runs without a configuration"; fi
	for example in /usr/share/doc/tierce/examples/{agent,nodes}.toml; do
		inside tierce config check "$example" >/mnt/said 2>&1 || fail "$example: $(cat /mnt/said)"
	done
	[ "$(inside stat -c %U:%a /var/lib/tierce-arbitrator)" = tierce:700 ] ||
		fail "the arbitrator's folder is not its own"
	for page in CHANGELOG.md how-to/drills.md reference/commands.md; do
		[ -s "$ROOT/usr/share/doc/tierce/$page" ] || fail "$page is missing, or compressed"
	done
	has_notices tierce
}

# Units name programs and pages that are there.
test_units() {
	local unit
	mkdir /mnt/units
	for unit in "$ROOT"/lib/systemd/system/tierce-*.{service,timer}; do
		sed "s|=/usr/bin/|=$ROOT/usr/bin/|" "$unit" >"/mnt/units/${unit##*/}"
	done
	MANPATH=$ROOT/usr/share/man systemd-analyze verify /mnt/units/* >/mnt/said 2>&1 || true
	[ ! -s /mnt/said ] || fail "systemd-analyze verify: $(cat /mnt/said)"
}

# A cluster of its own: a holder dies, another site takes over, never two at once.
test_demo() {
	if inside tierce demo >/mnt/said 2>&1; then fail "the main package has the demo"; fi
	grep -q 'install the package tierce-lab' /mnt/said || fail "tierce demo: $(cat /mnt/said)"
	inside dpkg -i /tmp/tierce-lab.deb >/mnt/said 2>&1 || fail "dpkg -i: $(cat /mnt/said)"
	has_notices tierce-lab
	inside tierce drill run lab --fault kill >/mnt/said 2>&1 ||
		fail "tierce drill run lab: $(cat /mnt/said)"
	inside dpkg -P tierce-lab >/mnt/said 2>&1 || fail "dpkg -P: $(cat /mnt/said)"
}

configure() {
	local pki=/var/lib/tierce/pki
	inside tierce pki init --tenant acme --dir /etc/tierce/ca
	inside tierce pki issue --name paris --ca /etc/tierce/ca --role site --dir $pki
	inside tierce pki issue --name third --ca /etc/tierce/ca --role arbitrator --dir /tmp/third
	inside tierce-arbitrator tenant add acme --data /var/lib/tierce-arbitrator --member-dir /tmp/third
	echo TIERCE_LISTEN=127.0.0.1:9931 >"$ROOT/etc/default/tierce-arbitrator"
	echo TIERCE_LAST_RESORT=kill >"$ROOT/etc/default/tierce-guard"
	# An agent to begin with, on our own library for agents.
	mkdir -p "$ROOT/usr/lib/ocf/resource.d/lab"
	cp ras/shell/example "$ROOT/usr/lib/ocf/resource.d/lab/example"
	cat >"$ROOT/etc/tierce/agent.toml" <<-END
		tenant = "acme"
		site = "paris"
		data = "/var/lib/tierce"
		control = "/run/tierce/control.sock"
		listen = "127.0.0.1:9930"
		profile = "lan"
		member = [
		  { name = "paris", role = "site", addresses = ["127.0.0.1:9930"] },
		  { name = "london", role = "site", addresses = ["127.0.0.1:9932"] },
		  { name = "third", role = "arbitrator", addresses = ["127.0.0.1:9931"] },
		]
		[[ticket]]
		name = "web"
		address = { ip = "192.0.2.77" }
		[[ticket.resource]]
		id = "web-server"
		agent = "ocf:lab:example"
		params = { program = "sleep", options = "1000" }
	END
	# The other site is no part of this system, though it runs here.
	inside tierce pki issue --name london --ca /etc/tierce/ca --role site --dir /tmp/london/pki
	sed -e 's/^site = .*/site = "london"/' -e 's/^data = .*/data = "\/tmp\/london"/' -e '/^control/d' \
		-e '/^listen/s/9930/9932/' "$ROOT/etc/tierce/agent.toml" >"$ROOT/tmp/london.toml"
	cp "$ROOT"/usr/bin/tierce-{agent,guard} "$ROOT/tmp"
}

# Exit codes of one daemon's life, as the LSB has them.
life() {
	local service=$1 shell=$2 action codes=
	for action in status start status start reload try-restart status kill status \
		stop stop status force-reload nonsense; do
		if [ "$action" = kill ]; then
			kill -KILL "$(cat "$ROOT/run/$service.pid")"
			sleep 0.2
			continue
		fi
		# shellcheck disable=SC2086 # busybox sh
		inside $shell "/etc/init.d/$service" "$action" >>"/mnt/said-$service" 2>&1 &&
			codes+="0 " || codes+="$? "
	done
	echo "$codes"
}

test_services() {
	local shell service codes wanted
	inside /etc/init.d/tierce-agent start >/dev/null 2>&1 && codes=0 || codes=$?
	[ "$codes" = 6 ] || fail "tierce-agent without a file: $codes, not 6"
	configure >/mnt/said 2>&1 || fail "configuring: $(cat /mnt/said)"
	for shell in "${SHELLS[@]}"; do
		# Once without what Debian has for init scripts.
		if [ "$shell" = bash ]; then mv "$ROOT/lib/lsb" "$ROOT/lib/lsb~"; fi
		for service in tierce-arbitrator tierce-guard tierce-agent; do
			(
				wanted="3 0 0 0 0 0 0 1 0 0 3 7 2 "
				if [ "$service" = tierce-guard ]; then wanted="3 0 0 0 3 0 0 1 0 0 3 0 2 "; fi
				codes=$(life "$service" "$shell")
				[ "$codes" = "$wanted" ] || {
					cat "/mnt/said-$service" "$ROOT/var/log/$service.log" | tail -40
					echo "FAILED: $service in $shell: $codes, not $wanted"
					exit 1
				}
			) >"/mnt/life-$service" 2>&1 &
		done
		for service in $(jobs -p); do wait "$service" || fail "an init script in $shell"; done
		cat /mnt/life-*
		if [ "$shell" = bash ]; then mv "$ROOT/lib/lsb~" "$ROOT/lib/lsb"; fi
	done
}

# Before there is a network: what the unit does, done by an initramfs that dracut has made.
test_early() {
	mkdir /mnt/early
	inside dracut --force --no-compress --no-kernel --no-hostonly --modules "base tierce tierce-dump" \
		/tmp/early.img 0 >/mnt/said 2>&1 ||
		fail "dracut: $(cat /mnt/said)"
	(cd /mnt/early && cpio --extract --quiet) <"$ROOT/tmp/early.img"
	unshare --net sh -c 'chroot /mnt/early sh -c ". /usr/lib/dracut/hooks/pre-udev/10-shut.sh" &&
		nft list table inet tierce' \
		>/mnt/said 2>&1 || fail "out of an initramfs: $(cat /mnt/said)"
	grep -q '192\.0\.2\.77' /mnt/said ||
		fail "the service address is not shut at boot: $(cat /mnt/said)"
	# The same initramfs in a crash kernel, which has a key and /proc/vmcore.
	printf '%064d\nn1\nboot\n127.0.0.1:5412\n' 7 >/mnt/early/tierce-dump.key
	touch /mnt/early/proc/vmcore
	unshare --net --pid --fork sh -c 'ip link set lo up &&
		chroot /mnt/early sh -c ". /usr/lib/dracut/hooks/pre-udev/10-announce.sh" &&
		fence_kdump -o off -t 20 -n 127.0.0.1' \
		>/mnt/said 2>&1 || fail "no crash is announced from an initramfs: $(cat /mnt/said)"
}

# What runs, with its process numbers.
running() { pgrep -a -f '^/usr/bin/tierce-|^sleep 1000'; }
# An upgrade gives only the arbitrator a new process.
survivors() { running | grep -v tierce-arbitrator; }
term() { inside tierce tickets show web -o json | grep -o '"term": *[0-9]*' | head -1 || true; }

test_upgrade() {
	local before london
	unshare --pid --fork --root "$ROOT" --mount-proc env -i PATH=/usr/sbin:/usr/bin \
		sh -c '/tmp/tierce-agent run --config /tmp/london.toml; exit' >/mnt/london 2>&1 &
	london=$!
	inside /etc/init.d/tierce-arbitrator start >/dev/null
	inside /etc/init.d/tierce-agent start >/dev/null
	# All members have to meet first.
	for _ in $(seq 30); do
		if inside tierce tickets grant web --to paris --yes >/mnt/said 2>&1; then break; fi
		sleep 1
	done
	before="$(survivors) $(term)"
	grep -q 'sleep 1000.*term' <<<"${before//$'\n'/ }" || fail "nothing runs under the ticket: $before"
	inside dpkg -i /tmp/tierce.deb >/mnt/said 2>&1 || fail "the upgrade: $(cat /mnt/said)"
	grep -q 'the agent has restarted' /mnt/said ||
		fail "the upgrade has not restarted the agent: $(cat /mnt/said)"
	[ "$(survivors) $(term)" = "$before" ] ||
		fail "an upgrade changes what runs: $before; $(running) $(term)"
	# London would take the ticket during the removal, and write to this system's /run.
	pkill -KILL --parent "$london" || fail "london has ended: $(cat /mnt/london)"
	wait "$london" 2>/dev/null || true
}

test_remove() {
	inside dpkg -r tierce >/mnt/said 2>&1 || fail "dpkg -r: $(cat /mnt/said)"
	# The guard sees its agent end, and goes.
	for _ in $(seq 100); do
		running >/dev/null || break
		sleep 0.1
	done
	if running; then fail "something runs on without its package"; fi
	inside ls /etc/tierce/agent.toml /var/lib/tierce/pki/key.pem >/dev/null ||
		fail "a removal takes configuration or data"
}

# The small package takes the tenant over from the removed one. tests/machines/pages/arbitrator.md
# tests it under systemd.
test_arbitrator() {
	inside dpkg -i /tmp/{tierce-arbitrator,symbols}.deb >/mnt/said 2>&1 ||
		fail "dpkg -i: $(cat /mnt/said)"
	has_notices tierce-arbitrator
	tests/deploy/symbols.sh "$ROOT" tierce-arbitrator || fail "the symbols are not apart"
	inside /etc/init.d/tierce-arbitrator start >/mnt/said 2>&1 || fail "start: $(cat /mnt/said)"
	inside dpkg -P tierce-arbitrator{-dbgsym,} >/mnt/said 2>&1 || fail "dpkg -P: $(cat /mnt/said)"
	if running; then fail "the arbitrator runs on without its package"; fi
	inside ls /etc/tierce/agent.toml /var/lib/tierce{/pki,-arbitrator/tenants/acme} >/dev/null ||
		fail "a purge takes the data of the other package"
}

test_purge() {
	inside dpkg -P tierce >/mnt/said 2>&1 || fail "dpkg -P: $(cat /mnt/said)"
	# What the administrator had made, and where agents of all clusters keep their state.
	rm -rf "$ROOT/usr/lib/ocf" "$ROOT"/etc/default/tierce-* "$ROOT/run/resource-agents"
	files | diff /mnt/before - || fail "> is left by the package"
}

for test in install units demo services early upgrade remove arbitrator purge; do
	begun=$SECONDS
	"test_$test"
	printf 'package: %s (%d s)\n' "$test" $((SECONDS - begun))
done
[ "$failures" -eq 0 ]
