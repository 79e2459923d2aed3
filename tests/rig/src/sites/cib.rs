//! CIB fragments for test resources, and loading them into a site.

use std::process::Command;

use tierce_tests::wait::poll_until;

use super::{BMC_HOST_INDEX, ClusterStack, MEMBER_NAMES, MultiNodeRig, site_machine_indices};
use crate::cluster::{BmcCluster, fence_devices_xml};
use crate::limits::CLUSTER_FORMATION_TIMEOUT;
use crate::{Result, RigError};

/// These settings make acknowledged writes durable, and let a replica notice a silent primary
/// within five seconds.
const REDIS_CONFIG: &str = "port 6379\nbind 0.0.0.0\nprotected-mode no\ndir /run/data\nsave \"\"\n\
                     appendonly yes\nappendfsync always\nrepl-timeout 5\n\
                     repl-ping-replica-period 1\n";

impl MultiNodeRig {
    /// Waits for all nodes of the site, then adds fence devices, `resources` and `constraints`.
    pub fn configure_cib(&self, site: usize, resources: &str, constraints: &str) -> Result<()> {
        let first = site_machine_indices(site).start;
        if self.options.cluster_stack == ClusterStack::Pacemaker {
            return self.configure_pacemaker_cib(site, resources, constraints);
        }
        let (file, description) =
            (self.node_config_path(first), format!("{} is configured", MEMBER_NAMES[site]));
        let query_node = |args: &[&str]| {
            self.run_program(first, "tierce-site-node", &[&["ask", file.as_str()], args].concat())
        };
        let agent = if self.options.has_two_nodes { "fence_tierce_ipmi" } else { "fence_ipmilan" };
        let devices = fence_devices_xml(self.node_indices(site), BMC_HOST_INDEX, agent);
        let resources = format!("<resources>{devices}{resources}</resources>");
        let constraints = format!("<constraints>{constraints}</constraints>");
        let path_of = |name: &str| self.machine_file_path(first, name);
        let done = poll_until(CLUSTER_FORMATION_TIMEOUT, || {
            let old = query_node(&["cib"])?;
            let has_all_nodes = self
                .node_indices(site)
                .all(|n| old.contains(&format!("uname=\"{}\"", BmcCluster::node_name(n))));
            let new = old.replacen("<resources/>", &resources, 1);
            let new = new.replacen("<constraints/>", &constraints, 1).replacen(
                " epoch=\"0\"",
                " epoch=\"1\"",
                1,
            );
            std::fs::write(path_of("old.xml"), old)
                .and(std::fs::write(path_of("new.xml"), new))
                .ok()?;
            // The exit code is ignored, because it only reports that the files differ.
            let mut diff = Command::new(self.programs.path("tierce").ok()?);
            diff.args(["cib", "diff", "--patch", &path_of("old.xml"), &path_of("new.xml")]);
            std::fs::write(
                path_of("patch.xml"),
                diff.output().ok().filter(|_| has_all_nodes)?.stdout,
            )
            .ok()?;
            // A concurrent change makes the patch fail, and the next poll retries.
            query_node(&["patch", &path_of("patch.xml")])
        });
        done.map(drop).ok_or_else(|| RigError::TimedOut {
            condition: description,
            timeout: CLUSTER_FORMATION_TIMEOUT,
            log_tails: self.log_tails(),
        })
    }

    fn configure_pacemaker_cib(
        &self,
        site: usize,
        resources: &str,
        constraints: &str,
    ) -> Result<()> {
        let nodes = self.options.cluster_stack.node_indices(site);
        let first = nodes.start;
        let devices = fence_devices_xml(nodes.clone(), BMC_HOST_INDEX, "fence_ipmilan");
        let sections = [
            ("resources", format!("{devices}{resources}")),
            ("constraints", constraints.to_owned()),
        ];
        let done = poll_until(CLUSTER_FORMATION_TIMEOUT, || {
            let status = self.run_shell(first, "crm_mon -1")?;
            let online = nodes.clone().all(|n| status.contains(&BmcCluster::node_name(n)));
            (online && status.contains("partition with quorum") && !status.contains("UNCLEAN"))
                .then_some(())?;
            for (section, xml) in &sections {
                let file = self.machine_file_path(first, section);
                std::fs::write(&file, format!("<{section}>{xml}</{section}>")).ok()?;
                self.run_shell(
                    first,
                    &format!("cibadmin --replace --scope {section} --xml-file {file}"),
                )?;
            }
            Some(())
        });
        let description = format!("the pacemaker of {} is configured", MEMBER_NAMES[site]);
        done.ok_or_else(|| RigError::TimedOut {
            condition: description,
            timeout: CLUSTER_FORMATION_TIMEOUT,
            log_tails: self.log_tails(),
        })
    }

    /// An initially stopped resource without a ticket, whose start takes `seconds`. Pacemaker
    /// begins no other action meanwhile.
    pub fn slow_resource_xml(seconds: u64) -> String {
        let nvpair = |name: &str, nvpair: &str| {
            format!(r#"<nvpair id="slow-{name}" name="{name}" value="{nvpair}"/>"#)
        };
        format!(
            r#"<primitive id="slow" class="ocf" provider="heartbeat" type="Delay">
<instance_attributes id="slow-p">{}{}{}
</instance_attributes><meta_attributes id="slow-m">{}</meta_attributes><operations>
<op id="slow-s" name="start" interval="0" timeout="120s"/></operations></primitive>"#,
            nvpair("startdelay", &seconds.to_string()),
            nvpair("stopdelay", "0"),
            nvpair("mondelay", "0"),
            nvpair("target-role", "Stopped"),
        )
    }

    /// Sets the target role of the resource from `slow_resource_xml`. Returns `None` on failure.
    pub fn set_slow_resource_started(&self, site: usize, started: bool) -> Option<String> {
        let role = if started { "Started" } else { "Stopped" };
        let command =
            "crm_resource --resource slow --meta --set-parameter target-role --parameter-value";
        let output = self.run_shell(site_machine_indices(site).start, &format!("{command} {role}"));
        std::thread::sleep(std::time::Duration::from_secs(2)); // let the action begin
        output
    }

    /// Returns a witness resource and the constraint that ties it to `ticket`.
    pub fn witness_resource_and_constraint_xml(&self, ticket: &str) -> (String, String) {
        let log = self.witness(ticket).log_path().display().to_string();
        let (provider, agent) = match self.options.cluster_stack {
            ClusterStack::Tierce => ("rig", "witness"),
            // `pacemaker::install_witness_agent` replaces this resource agent with the witness.
            ClusterStack::Pacemaker => ("heartbeat", "anything"),
        };
        let resource = format!(
            r#"<primitive id="{ticket}" class="ocf" provider="{provider}" type="{agent}">
<instance_attributes id="{ticket}-p">
<nvpair id="{ticket}-log" name="log" value="{log}"/></instance_attributes><operations>
<op id="{ticket}-m" name="monitor" interval="1s" timeout="20s"/></operations></primitive>"#
        );
        let constraint = format!(
            r#"<rsc_ticket id="{ticket}-c" rsc="{ticket}" ticket="{ticket}" loss-policy="stop"/>"#
        );
        (resource, constraint)
    }

    /// Writes the Redis config, and returns the XML of the resource and of its constraints. Redis
    /// runs on the site's first two machines, stores its data on their disks, and is promoted only
    /// while the site holds `ticket`.
    pub fn prepare_redis_resource(&self, ticket: &str, site: usize) -> Result<(String, String)> {
        let file = self.shared_path("redis.conf");
        std::fs::write(&file, REDIS_CONFIG)
            .map_err(RigError::io("writing the Redis configuration"))?;
        let (file, last) =
            (file.display(), BmcCluster::node_name(site_machine_indices(site).end - 1));
        let resource = format!(
            r#"<clone id="copies"><meta_attributes id="copies-m">
<nvpair id="copies-p" name="promotable" value="true"/>
<nvpair id="copies-n" name="notify" value="true"/><nvpair id="copies-c" name="clone-max" value="2"/>
</meta_attributes>
<primitive id="store" class="ocf" provider="heartbeat" type="redis">
<instance_attributes id="store-p">
<nvpair id="store-file" name="config" value="{file}"/>
<nvpair id="store-run" name="rundir" value="/run/redis"/>
<nvpair id="store-user" name="user" value="root"/>
<nvpair id="store-last" name="wait_last_known_master" value="true"/></instance_attributes>
<meta_attributes id="store-m"><nvpair id="store-again" name="failure-timeout" value="10s"/>
</meta_attributes><operations>
<op id="store-w" name="monitor" interval="2s" timeout="20s"/>
<op id="store-l" name="monitor" interval="1s" timeout="20s" role="Promoted"/></operations>
</primitive></clone>"#
        );
        let constraint = format!(
            r#"<rsc_ticket id="store-c" rsc="copies" rsc-role="Promoted" ticket="{ticket}"
  loss-policy="demote"/>
<rsc_location id="store-two" rsc="copies" node="{last}" score="-INFINITY"/>"#
        );
        Ok((resource, constraint))
    }
}
