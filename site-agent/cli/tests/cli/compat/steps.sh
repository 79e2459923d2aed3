# shellcheck shell=bash disable=SC2154
# Functions for commands.txt and everyday.txt. They run on the first node. The test sets HERE,
# BUILT and n1 to n3.

# The names that everyday.txt uses in the current state.
# shellcheck disable=SC1091
[ ! -e names ] || . ./names

# Nothing that is installed or logged on this node reaches the host.
private_files() {
	for folder in /usr /var/lib/dpkg /var/cache; do
		mkdir -p "/run/upper$folder" "/run/work$folder"
		mount -t overlay overlay "$folder" \
			-o "lowerdir=$folder,upperdir=/run/upper$folder,workdir=/run/work$folder"
	done
}

install_compat() {
	for folder in /var/log /var/lib/pacemaker/cib; do mount -t tmpfs own $folder; done
	ln -sf "$BUILT/tierce" "$BUILT/tierce-site-node" /usr/bin/
	package=$(CARGO_TARGET_DIR=$PWD "$HERE/../../../../../deploy/package" compat)
	dpkg --no-triggers --ignore-depends=tierce --install "$package"
}

remove_compat() {
	dpkg --no-triggers --purge tierce-pacemaker-compat
	[ ! -e /usr/libexec/tierce/pacemaker ]
	[ "$(dpkg --verify pacemaker pacemaker-cli-utils corosync | grep -c /usr/sbin)" = 0 ]
}

online() {
	mkdir -p /var/log/crmsh
	until [ "$(crm_mon --output-as xml | grep -c '<node .* online="true"')" = "$1" ]; do
		sleep 0.5
	done
}

begin_pacemaker() {
	mkdir etc/uidgid.d # pcs config reads it
	cibadmin --create --scope resources --xml-file devices.xml
	crm_ticket --ticket web --grant --force
}

begin_tierce() {
	xmllint --xpath //configuration "$HERE/first.xml" | cibadmin -R -o configuration -p
	cibadmin --create --scope resources --xml-file devices.xml
	tierce-site-node ask 0.disk/node.toml ticket web hold 1 7200000
}

settled_status() {
	crm_resource --wait --timeout 120 >/dev/null
	crm_mon --output-as xml --include all >status.xml
	xmllint --xpath '//ticket[@id="web"]/@status | //resource_history[@id="web"]/@fail-count |
		//nodes/node/@online | //nodes/node/@standby' status.xml
	# Constraints decide the places of these resources. The order of a clone's instances is free.
	awk -F '"' '/<resource / { id = $2; role = $6 } /<\/resources>/ { id = "" }
		/<node name/ && id ~ /^(web|first|second|follower|copy)$/ { print id, role, $2 }
	' status.xml | sort
}

# The nodes have no systemd. This answers crmsh's question whether a daemon runs.
without_systemd() {
	mkdir -p bin
	cat >bin/systemctl <<-'END'
		#!/bin/sh
		name=${2%.service}
		if pidof -q "$name" "${name}d"; then echo active; else echo inactive && exit 3; fi
	END
	chmod +x bin/systemctl
	PATH=$PWD/bin:$PATH "$@"
}

# The next three need web on this node.
fail_web() {
	rm /run/Dummy-web.state
	until crm_failcount -G -r web -N "$n1" | grep value=1; do sleep 0.5; done
}

restarts() {
	echo old >/run/Dummy-web.state
	"$@"
	crm_resource --wait
	[ "$(stat -c %s /run/Dummy-web.state)" = 0 ]
}

probes() {
	local last="//node_state[@id='1']//lrm_resource[@id='web']/*[@interval='0'][@rc-code='0']"
	cibadmin -Q --xpath "${last}[@operation='start']"
	"$@"
	while cibadmin -Q --xpath "${last}[@operation='start']"; do sleep 0.5; done
	crm_resource --wait
	cibadmin -Q --xpath "${last}[@operation='monitor']"
}

# A change arrives after cibadmin has got its copy of the CIB.
race() {
	mkfifo pipe
	cibadmin --create --scope constraints --xml-pipe <pipe &
	exec 3>pipe
	until pidof /usr/libexec/tierce/pacemaker/cibadmin; do sleep 0.1; done
	crm_attribute --name cluster-delay --update 61s
	echo "<rsc_location id='late' rsc='web' node='$n3' score='1'/>" >&3
	exec 3>&-
	code=0
	wait $! || code=$?
	crm_attribute --name cluster-delay --delete
	return "$code"
}

# role BUILD: the steps of Ansible's role ha_cluster. BUILD fills new.xml.
role() {
	cibadmin --query | tee old.xml >new.xml
	local c=/cib/configuration
	CIB_file=new.xml cibadmin --force --delete-all --xpath "
		$c/*[not(self::crm_config or self::nodes or self::resources or self::constraints)] |
		$c/*[self::resources or self::constraints]/* | $c/nodes/*/* |
		$c/crm_config//nvpair[not(@name='cluster-infrastructure' or @name='cluster-name' or
			@name='dc-version' or @name='have-watchdog' or @name='last-lrm-refresh')]"
	CIB_file=new.xml cibadmin --create --scope resources --xml-file devices.xml
	"$1"
	if crm_diff --no-version --original old.xml --new new.xml >diff.xml; then
		echo unchanged
	else
		cibadmin --verbose --patch --xml-file diff.xml
	fi
}

with_pcs() {
	xargs -L 1 pcs -f new.xml <<-END
		property set cluster-recheck-interval=10min
		node attribute $n1 rack=a
		node utilization $n1 cpu=4
		resource defaults set create meta resource-stickiness=100
		resource op defaults set create meta timeout=60s
		resource create web ocf:pacemaker:Dummy op monitor interval=5s
		resource create db ocf:pacemaker:Dummy
		resource create copy ocf:pacemaker:Stateful
		resource group add shop db web
		resource promotable copy
		stonith level add 1 $n2 power-1
		constraint location shop prefers $n1
		constraint colocation add shop with copy-clone 10
		constraint order set copy-clone shop
		constraint ticket add web shop loss-policy=stop
		alert create id=log path=/bin/true
	END
}

with_crmsh() {
	crm configure cib new role --force
	shadow=$(CIB_shadow=role crm_shadow --file)
	cp new.xml "$shadow"
	xargs -L 1 crm --force -c role configure <<-END
		primitive web ocf:pacemaker:Dummy op monitor interval=7s
		primitive db ocf:pacemaker:Dummy
		group shop db web
		location home shop inf: $n1
		rsc_ticket needs web: shop loss-policy=stop
		verify
	END
	cp "$shadow" new.xml
}

# Each of these tries to write a fact that only the site may write.
forge_ticket() { cibadmin --modify -o status -X '<ticket_state id="web" timed="false"/>'; }
forge_history() { cibadmin --delete-all --force --xpath '//lrm_resource[@id="web"]'; }

push_forged_file() {
	pcs cluster cib file.xml
	CIB_file=file.xml crm_ticket --ticket forged --grant --force
	pcs -f file.xml property set cluster-delay=61s
	pcs cluster cib-push file.xml
	crm_attribute --name cluster-delay --query
	crm_attribute --name cluster-delay --delete
	[ "$(cibadmin --query | grep -c forged)" = 0 ]
}

# The next three call Tierce's own commands, as a resource agent does.
dampened_attribute() {
	local written="crm_attribute --lifetime reboot --name gateway --query --quiet"
	attrd_updater -n gateway -B 1 -d 1h
	attrd_updater -n gateway -v 0 -d 1h
	[ "$($written)" = 1 ]
	attrd_updater -n gateway -v 1 -d 1h
	attrd_updater -n gateway -v 2 -d 1s
	until [ "$($written)" = 2 ]; do sleep 0.5; done
}

cluster_monitor() {
	local agent=/usr/lib/ocf/resource.d/$1/ClusterMon
	export OCF_ROOT=/usr/lib/ocf HA_SBIN_DIR=$PWD/0.disk/commands OCF_RESOURCE_INSTANCE=page
	export OCF_RESKEY_pidfile=$PWD/page.pid OCF_RESKEY_htmlfile=$PWD/page.html
	export OCF_RESKEY_update=1000 OCF_RESKEY_user=
	"$agent" start
	rm page.html
	until grep -s "web.*Started" page.html; do sleep 0.5; done
	"$agent" monitor
	"$agent" stop
}

# The resource is gone at once, but its monitor notices that only after the delay.
delayed_monitor() {
	local started=$SECONDS
	cibadmin --modify --allow-create --scope configuration --xml-text "<configuration><resources>
		<primitive id='late' class='ocf' provider='pacemaker' type='Dummy'><operations>
		<op id='late-m' name='monitor' interval='100ms' start-delay='5s'/></operations></primitive>
		</resources><constraints><rsc_location id='late-l' rsc='late' node='$n1' score='INFINITY'/>
		</constraints></configuration>"
	until rm /run/Dummy-late.state; do sleep 0.1; done
	until cibadmin -Q | grep fail-count-late; do sleep 0.5; done
	[ $((SECONDS - started)) -ge 5 ]
	remove_by_id late late-l
}

unblock_lone_node() {
	mount -t tmpfs empty /etc/corosync
	until corosync-cmapctl -g runtime.votequorum.wait_for_all_status | grep '= 1'; do sleep 0.2; done
	setpriv --bounding-set -sys_admin pcs help 2>&1 | grep "cannot see"
	pcs quorum unblock --force | grep -F "$n2 confirmed fenced"
	[ "${PIPESTATUS[0]}" = 0 ]
	corosync-quorumtool -s
	[ "$(cibadmin -Q | grep -c startup-fencing)" = 0 ]
	[ ! -e /etc/corosync/corosync.conf ]
}

# The states in which everyday.txt runs.
use_names() { echo "rsc=$1 part=$2 promoted=${3:-}" >names; }

remove_by_id() {
	local ids
	ids=$(printf '@id="%s" or ' "$@")
	TIERCE_FORCE=1 cibadmin --delete-all --force --xpath "//configuration//*[${ids% or }]"
	crm_resource --wait
}

load() {
	crm --force configure load update -
	crm_resource --wait
}

enter_healthy() { use_names web web; }
leave_healthy() { :; }

# A monitor of web has failed. Another resource cannot start here, gives a reason that is not ASCII,
# and has no agent on the other nodes.
enter_failed() {
	use_names web web
	crm_resource --resource web --move --node "$n1" || true
	crm_resource --wait
	crm_resource --resource web --clear
	fail_web
	mkdir -p /usr/lib/ocf/resource.d/test
	cat >/usr/lib/ocf/resource.d/test/Broken <<-'END'
		#!/bin/sh
		case $1 in
		meta-data) echo '<resource-agent name="Broken"><parameters/><actions/></resource-agent>' ;;
		start) printf 'ocf-exit-reason:Ger\303\244t\t"<1>" fehlt\n' >&2 && exit 1 ;;
		monitor) exit 7 ;;
		esac
	END
	chmod +x /usr/lib/ocf/resource.d/test/Broken
	cibadmin --create --scope resources \
		--xml-text '<primitive id="broken" class="ocf" provider="test" type="Broken"/>'
	until crm_mon -1 | grep "broken start on .* returned 'error'"; do sleep 0.5; done
	crm_resource --wait
}

leave_failed() {
	remove_by_id broken
	crm_resource --cleanup
}

enter_groups() {
	use_names shop first
	load <<-END
		primitive first ocf:pacemaker:Dummy op monitor interval=30s
		primitive second ocf:pacemaker:Dummy
		primitive follower ocf:pacemaker:Dummy
		group shop first second
		order follower-after Mandatory: shop follower
		colocation follower-with inf: follower shop
		location shop-1 shop 20: $n1
		location shop-2 shop 10: $n2
	END
}

leave_groups() { remove_by_id shop follower follower-after follower-with shop-1 shop-2; }

enter_clones() {
	use_names copies copy --promoted
	load <<-END
		primitive copy ocf:pacemaker:Stateful
		primitive follower ocf:pacemaker:Dummy
		clone copies copy meta promotable=true
		order follower-after Mandatory: copies:promote follower:start
		colocation follower-with inf: follower copies:Master
		location copies-1 copies rule \$role=Master 2000: #uname eq $n1
		location copies-2 copies rule \$role=Master 1000: #uname eq $n2
	END
}

leave_clones() { remove_by_id copies follower follower-after follower-with copies-1 copies-2; }

enter_maintenance() {
	use_names web web
	pcs property set maintenance-mode=true
}

# The stop that maintenance has held back must not keep it from ending.
leave_maintenance() {
	pcs resource disable web
	pcs property set maintenance-mode=false
	pcs resource enable web
	crm_resource --wait
}

enter_fenced() {
	use_names web web
	pcs property set stonith-action=off
	crm --force node fence "$n3"
	online 2
	crm_resource --wait
}

leave_fenced() { :; }
