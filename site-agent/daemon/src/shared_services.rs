//! Keeps a service at one site, even if resources of different tickets manage it.
//!
//! A site does not start a ticket while another site has an older grant for the same service. The
//! ledger orders all grants, so the later one always sees the earlier one. Tickets that move
//! together do not block each other, and of two that part, the older one still starts.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use tierce_api::finding::Finding;
use tierce_cib::agents::InstalledAgents;
use tierce_cib::duplicates::{ResourceDefinition, agents_to_identify, identify_service};
use tierce_cluster::identify_agents;
use tierce_cluster::observation::definitions::DefinitionsByTicket;
use tierce_config::Config;
use tierce_executor::Executor;
use tierce_remedy::remedy;
use tierce_ticket::ids::{MemberName, Term};
use tierce_ticket::registry::{FreeReason, Ownership, Registry};

use crate::limits::METADATA_RETRY_DELAY;

/// A unit or an OCF resource that this site has under different tickets.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct SharedService {
    name: String,
    /// A resource runs only where all its tickets are.
    tickets_by_resource: BTreeMap<String, BTreeSet<String>>,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{site} may run {service} as {resource} under another ticket; keep one resource for it")]
pub(crate) struct RivalResource {
    site: MemberName,
    service: String,
    resource: String,
}

impl SharedService {
    pub(crate) fn tickets(&self) -> impl Iterator<Item = &String> {
        self.tickets_by_resource.values().flatten()
    }

    pub(crate) fn finding(&self) -> Finding {
        let ids: Vec<&str> = self.tickets_by_resource.keys().map(String::as_str).collect();
        Finding::site_fault(
            format!("{} manage {} under different tickets", ids.join(" and "), self.name),
            remedy!("keep one of them; remove the others when the service may restart"),
        )
    }

    /// Finds a resource that another site may run, and that does not need `ticket`. With
    /// `granted_before`, only grants with a lower term count.
    pub(crate) fn find_rival<'a>(
        &self,
        ticket: &str,
        granted_before: Option<Term>,
        remote_grant: impl Fn(&str) -> Option<(&'a MemberName, Term)>,
    ) -> Option<RivalResource> {
        self.tickets().find(|name| *name == ticket)?;
        let rival_site = |name: &String| {
            let (site, term) = remote_grant(name).filter(|_| name != ticket)?;
            granted_before.is_none_or(|limit| term < limit).then_some(site)
        };
        self.tickets_by_resource.iter().find_map(|(resource, tickets)| {
            let site = tickets.iter().map(rival_site).collect::<Option<Vec<_>>>()?.pop()?.clone();
            Some(RivalResource { site, service: self.name.clone(), resource: resource.clone() })
        })
    }
}

/// Returns the other site that may run the ticket's services, and the term of its grant. A lost
/// site counts until the ticket may be granted again.
pub(crate) fn find_remote_grant<'a>(
    registry: &'a Registry,
    local_site: &MemberName,
    name: &str,
) -> Option<(&'a MemberName, Term)> {
    let ticket = registry.ticket_by_name(&name.parse().ok()?)?;
    let site = match &ticket.ownership {
        Ownership::Held { site, .. } => site,
        Ownership::Free { reason: FreeReason::Lost { site, .. }, .. } => {
            ticket.unmet_regrant_condition().and(Some(site))?
        }
        Ownership::Free { .. } => return None,
    };
    (site != local_site).then_some((site, ticket.last_term))
}

/// Keeps a repeated search from running an agent each time. The executor caches only successes.
pub(crate) struct AgentIdentifier {
    executor: Executor,
    retry_at_by_agent: BTreeMap<String, Instant>,
}

impl AgentIdentifier {
    pub(crate) fn new(executor: Executor) -> Self {
        Self { executor, retry_at_by_agent: BTreeMap::new() }
    }

    async fn identify(&mut self, mut agents: BTreeSet<String>) -> InstalledAgents {
        self.retry_at_by_agent.retain(|_, retry_at| Instant::now() < *retry_at);
        agents.retain(|agent| !self.retry_at_by_agent.contains_key(agent));
        let installed = Box::pin(identify_agents(&self.executor, agents.clone())).await;
        agents.retain(|a| a.starts_with("ocf:") && !installed.parameters_by_agent.contains_key(a));
        let retry_at = Instant::now() + METADATA_RETRY_DELAY;
        self.retry_at_by_agent.extend(agents.into_iter().map(|agent| (agent, retry_at)));
        installed
    }
}

/// Searches the resources of `agent.toml` and of the site's CIB. Blocks on the file system.
pub(crate) async fn find_shared_services(
    identifier: &mut AgentIdentifier,
    config: &Config,
    cluster: &DefinitionsByTicket,
) -> Vec<SharedService> {
    let local = config.tickets.iter().flat_map(|ticket| {
        ticket.resources.iter().map(move |r| (&ticket.name, &r.id, &r.agent, &r.params))
    });
    let clustered = cluster.iter().flat_map(|(ticket, resources)| {
        resources.iter().map(move |r| (ticket, &r.id, &r.agent, &r.params))
    });
    // The file and the CIB may use one id for different resources.
    let mut tickets_by_definition: BTreeMap<_, BTreeSet<&String>> = BTreeMap::new();
    for (ticket, id, agent, params) in local.chain(clustered).collect::<Vec<_>>() {
        let parameters = params.iter().map(|(k, v)| (k.as_str(), v.as_str())).collect();
        let definition = ResourceDefinition { id, agent: agent.clone(), parameters };
        tickets_by_definition.entry(definition).or_default().insert(ticket);
    }
    let (resources, tickets): (Vec<_>, Vec<_>) = tickets_by_definition.into_iter().unzip();
    if tickets.iter().all(|names| Some(names) == tickets.first()) {
        return Vec::new();
    }
    let installed = identifier.identify(agents_to_identify(&[], &resources)).await;
    let mut members_by_service: BTreeMap<_, BTreeMap<String, BTreeSet<String>>> = BTreeMap::new();
    for (resource, tickets) in resources.iter().zip(tickets) {
        if let Some(service) = identify_service(resource, &installed) {
            let tickets = tickets.into_iter().cloned().collect();
            members_by_service.entry(service).or_default().insert(resource.id.to_owned(), tickets);
        }
    }
    members_by_service
        .into_iter()
        .filter(|(_, members)| members.values().collect::<BTreeSet<_>>().len() > 1)
        .map(|(service, members)| SharedService {
            name: service.name,
            tickets_by_resource: members,
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::PermissionsExt;
    use std::path::Path;

    use tierce_cib::xml::Document;
    use tierce_cluster::observation::definitions::resource_definitions_by_ticket;
    use tierce_executor::Settings;

    use super::*;

    /// The resource `a` needs the ticket `t`, and `b` manages the same unit under `tickets`.
    async fn search_cib(tickets: &[&str]) -> Vec<SharedService> {
        let dir = tempfile::tempdir().unwrap();
        let settings = Settings { agent_state_dir: dir.path().to_owned(), ..Settings::new("n1") };
        let ties = tickets.iter().map(|t| format!("<rsc_ticket id='{t}' rsc='b' ticket='{t}'/>"));
        let doc = Document::parse(format!(
            "<cib><configuration><resources><primitive id='a' class='systemd' type='shop'/>\
             <primitive id='b' class='service' type='shop'/></resources><constraints>\
             <rsc_ticket id='c' rsc='a' ticket='t'/>{}</constraints></configuration></cib>",
            ties.collect::<Vec<_>>().concat()
        ));
        let config = Config::parse(crate::VALID_TEST_CONFIG, Path::new("/x.toml")).unwrap();
        let cluster = resource_definitions_by_ticket(&doc.unwrap());
        let mut identifier = AgentIdentifier::new(Executor::new(settings).unwrap());
        find_shared_services(&mut identifier, &config, &cluster).await
    }

    #[tokio::test]
    async fn agent_without_metadata_is_not_run_at_each_search() {
        let dir = tempfile::tempdir().unwrap();
        let (root, calls) = (dir.path().to_owned(), dir.path().join("calls"));
        let script = root.join("resource.d/test/job");
        fs::create_dir_all(script.parent().unwrap()).unwrap();
        fs::write(&script, format!("#!/bin/sh\necho $1 >>{}\nexit 3\n", calls.display())).unwrap();
        fs::set_permissions(&script, fs::Permissions::from_mode(0o755)).unwrap();
        let settings =
            Settings { agent_state_dir: root.clone(), ocf_root: root, ..Settings::new("n1") };
        let mut identifier = AgentIdentifier::new(Executor::new(settings).unwrap());
        for _ in 0..2 {
            identifier.identify(["ocf:test:job".to_owned()].into()).await;
        }
        assert_eq!(fs::read_to_string(calls).unwrap(), "meta-data\n");
    }

    #[tokio::test]
    async fn unit_is_shared_only_under_different_tickets() {
        assert_eq!(search_cib(&["t"]).await, []);
        assert_eq!(search_cib(&["u"]).await.len(), 1);
    }

    #[tokio::test]
    async fn rival_needs_all_its_tickets_elsewhere_under_older_grants() {
        let (service, rome) = (search_cib(&["u", "v"]).await.remove(0), "rome".parse().unwrap());
        for (ticket, remote, granted_before, expected) in [
            ("t", &["u", "v"][..], Some(6), true),
            ("t", &["u", "v"], None, true),
            ("t", &["u", "v"], Some(4), false),
            ("t", &["u"], Some(6), false),
            ("t", &["t"], None, false),
            ("u", &["t"], Some(6), true),
            ("other", &["t"], Some(6), false),
        ] {
            let grant = |name: &str| remote.contains(&name).then_some((&rome, Term(5)));
            let rival = service.find_rival(ticket, granted_before.map(Term), grant);
            assert_eq!(rival.is_some(), expected, "{ticket} {remote:?} {granted_before:?}");
        }
    }
}
