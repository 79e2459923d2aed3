# shellcheck shell=sh
# What a reader of the tour already has, and what they do besides typing its commands. It is
# sourced before each block, with the name of the machine.

tierce() {
	case "$*" in
	top) echo q | script --quiet --return --command 'tierce top' /dev/null ;;
	web) timeout --preserve-status --signal INT 2 tierce web ;;
	"cib diff "*) command tierce "$@" || [ $? = 1 ] ;;                  # they differ
	"cluster try "*) command tierce "$@" || [ $? = 1 ] ;;              # it does not run
	"drill run switch-over"*) command tierce "$@" --allowance 5000 ;; # the machines share two CPUs
	*) command tierce "$@" ;;
	esac
}

has_drill() {
	mkdir -p /etc/tierce/drills
	cat >/etc/tierce/drills/web-monthly.toml <<-END
		level = "switch-over"
		ticket = "web"
		hold = "2s"
		baseline = "2s"
		probes = ["http://web.example:80/health"]

		[expect]
		allowance = "5s"

		[schedule]
		every = "30d"
	END
}

has_configurations() {
	cat >cib.xml <<-END
		<cib crm_feature_set="3.16.2" validate-with="pacemaker-3.9"
			admin_epoch="0" epoch="5" num_updates="0">
		  <configuration>
		    <crm_config>
		      <cluster_property_set id="options">
		        <nvpair id="no-devices" name="stonith-enabled" value="false"/>
		      </cluster_property_set>
		    </crm_config>
		    <nodes>
		      <node id="1" uname="n1"/>
		    </nodes>
		    <resources>
		      <primitive id="web" class="ocf" provider="heartbeat" type="Dummy">
		        <operations>
		          <op id="web-monitor" name="monitor" interval="10s"/>
		        </operations>
		      </primitive>
		    </resources>
		    <constraints>
		      <rsc_ticket id="web-ticket" rsc="web" ticket="web" loss-policy="stop"/>
		    </constraints>
		  </configuration>
		  <status/>
		</cib>
	END
	cp cib.xml old.xml
	bzip2 --stdout cib.xml >pe-input-7.bz2
	sed 's/interval="10s"/interval="20s"/; s/epoch="5"/epoch="6"/' cib.xml >new.xml
	mkdir -p /etc/booth /etc/corosync
	cat >/etc/booth/booth.conf <<-END
		transport = UDP
		port = 9929
		site = 10.0.0.1
		site = 10.0.0.2
		arbitrator = 10.0.0.3
		ticket = "web"
		    expire = 600
	END
	cat >/etc/corosync/corosync.conf <<-END
		totem {
		    version: 2
		    cluster_name: paris
		    transport: knet
		}
		nodelist {
		    node {
		        ring0_addr: 10.0.0.1
		        name: n1
		        nodeid: 1
		    }
		}
		quorum {
		    provider: corosync_votequorum
		}
	END
}

is_node() {
	cat >/etc/tierce/agent.toml <<-END
		tenant = "own"
		site = "own"
		node = "n1"
		[[member]]
		name = "own"
		role = "site"
		nodes = [{ name = "n1", id = 1, addresses = ["10.0.0.4"] }]
	END
	tierce init
	until tierce cluster | grep '^quorate'; do sleep 1; done
}

{
	case $1 in
	paris) [ -e /etc/tierce/drills ] || has_drill ;;
	spare | booth)
		export CIB_file="$PWD/cib.xml"
		[ -e cib.xml ] || has_configurations
		[ "$1" = booth ] || [ -e /etc/tierce/agent.toml ] || is_node
		;;
	esac
} >&2
