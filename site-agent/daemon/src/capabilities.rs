//! Builds and evaluates the reports in which each site publishes what it can serve and fence.
//!
//! Resources and fence devices are configured per site, so no site knows those of the others. Each
//! site therefore publishes the tickets that it serves and the sites that it can fence. The status
//! output and the checks before a move or a start use these lists. The choice of a takeover's site
//! does not.

use std::collections::BTreeMap;

use tierce_api::finding::Finding;
use tierce_config::{Config, TicketConfig};
use tierce_remedy::{Tierce, remedy};
use tierce_ticket::entry::{FailoverMode, RegrantCondition};
use tierce_ticket::ids::MemberName;
use tierce_ticket::registry::{Registry, Ticket};
use tierce_ticket::report::SiteReport;

use crate::runner::LocalTicketStatus;

/// Builds this site's report. `unused` lists the tickets that no resource of its cluster needs, and
/// `unmanaged` those whose resources the cluster would not stop. An address, a route or a name is
/// no resource: a site that has only those would attract the clients, and serve none.
pub(crate) fn build_site_report(
    config: &Config,
    is_clustered: bool,
    runs: &BTreeMap<String, LocalTicketStatus>,
    unused: &[String],
    unmanaged: &[String],
    findings: Vec<Finding>,
) -> SiteReport {
    let serves = config.tickets.iter().filter(|ticket| {
        // A running ticket keeps its resources until its next start.
        let run = runs.get(&ticket.name).filter(|run| run.is_active() && run.has_pending_settings);
        if let Some(run) = run.filter(|_| !is_clustered) {
            return !run.resources.is_empty();
        }
        let in_cluster = is_clustered && !unused.contains(&ticket.name);
        in_cluster || ticket.data.is_some() && !is_clustered || has_own_resources(ticket)
    });
    SiteReport {
        findings,
        served_tickets: serves.filter_map(|ticket| ticket.name.parse().ok()).collect(),
        fenceable_sites: config.fences.iter().filter_map(|fence| fence.site.parse().ok()).collect(),
        unmanaged_tickets: unmanaged.iter().filter_map(|name| name.parse().ok()).collect(),
    }
}

fn has_own_resources(ticket: &TicketConfig) -> bool {
    ticket.lend.is_some() || ticket.is_root_fs_ticket() || !ticket.resources.is_empty()
}

/// True if a single machine would attract the ticket's clients, and run nothing for them.
pub(crate) fn has_only_endpoints(ticket: &TicketConfig) -> bool {
    ticket.has_endpoint() && ticket.data.is_none() && !has_own_resources(ticket)
}

/// Returns true if `site` would leave a resource of the ticket running. Also returns true if that
/// is unknown because the site's published list overflowed.
pub(crate) fn has_unmanaged_resources(
    registry: &Registry,
    ticket: &Ticket,
    site: &MemberName,
) -> bool {
    registry
        .site_report(site)
        .is_some_and(|report| report.unmanaged_tickets.contains(&ticket.name) != Some(false))
}

/// The reason for refusing a move away from a site that would not stop the service.
pub(crate) fn unmanaged_resource_finding(site: &MemberName) -> Finding {
    let text = format!("{site} would not stop it: a resource is in maintenance or unmanaged");
    Finding::site_fault(text, remedy!("at {site}: {}", Tierce::Cluster))
}

/// Returns a reason if a grant to `site` would end the service, because `site` has no resource for
/// the ticket while another site has one.
pub(crate) fn missing_resource_reason(
    registry: &Registry,
    ticket: &Ticket,
    site: &MemberName,
) -> Option<String> {
    has_resources(registry, ticket, site).filter(|has_resources| !has_resources)?;
    describe_resources_elsewhere(registry, ticket, site)
}

/// Like [`missing_resource_reason`], for a caller that knows that `site` has no resource.
pub(crate) fn describe_resources_elsewhere(
    registry: &Registry,
    ticket: &Ticket,
    site: &MemberName,
) -> Option<String> {
    let other = find_other_site_with_resources(registry, ticket, site)?;
    Some(format!("it has no resource for this ticket, although {other} has"))
}

fn has_resources(registry: &Registry, ticket: &Ticket, site: &MemberName) -> Option<bool> {
    registry.site_report(site)?.served_tickets.contains(&ticket.name)
}

pub(crate) fn find_other_site_with_resources(
    registry: &Registry,
    ticket: &Ticket,
    site: &MemberName,
) -> Option<MemberName> {
    let mut others = registry.voting_site_names().into_iter().filter(|other| other != site);
    others.find(|other| has_resources(registry, ticket, other) == Some(true))
}

/// Returns the sites that must not get the ticket by a handover, because they lack its resources.
pub(crate) fn sites_lacking_resources(registry: &Registry, ticket: &Ticket) -> Vec<MemberName> {
    let sites = registry.voting_site_names().into_iter();
    sites.filter(|site| missing_resource_reason(registry, ticket, site).is_some()).collect()
}

/// Returns true if an automatic takeover requires fencing `holder`, but no other site has a fence
/// device for it.
pub(crate) fn lacks_fence_device(
    registry: &Registry,
    ticket: &Ticket,
    holder: &MemberName,
) -> bool {
    let lacks = |site: &MemberName| {
        registry.site_report(site).and_then(|report| report.fenceable_sites.contains(holder))
            == Some(false)
    };
    (ticket.policy.mode, ticket.policy.regrant) == (FailoverMode::Auto, RegrantCondition::Fenced)
        && registry.voting_site_names().iter().filter(|site| *site != holder).all(lacks)
}
