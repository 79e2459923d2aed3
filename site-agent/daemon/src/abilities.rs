//! Publishes what a site can do, for the other sites.
//!
//! Each site has its own resources and fence devices, so the sites' files may differ there. Each
//! site publishes lists of names, and status compares them. They do not affect a takeover.

use tierce_api::finding::Finding;
use tierce_config::Config;
use tierce_remedy::{Tierce, remedy};
use tierce_ticket::entry::{Mode, Regrant};
use tierce_ticket::ids::MemberName;
use tierce_ticket::registry::{Registry, Ticket};
use tierce_ticket::report::SiteReport;

/// Builds this site's report. `unused` lists the tickets that no resource of its cluster needs, and
/// `unmanaged` those whose resources the cluster would not stop.
pub(crate) fn site_report(
    config: &Config,
    is_clustered: bool,
    unused: &[String],
    unmanaged: &[String],
    findings: Vec<Finding>,
) -> SiteReport {
    let serves = config.tickets.iter().filter(|t| {
        let in_cluster = is_clustered && !unused.contains(&t.name);
        let has_data = t.data.is_some() && !is_clustered;
        in_cluster || has_data || t.is_root() || !t.resources.is_empty() || t.has_endpoint()
    });
    SiteReport {
        findings,
        serves: serves.filter_map(|t| t.name.parse().ok()).collect(),
        fences: config.fences.iter().filter_map(|fence| fence.site.parse().ok()).collect(),
        unmanaged: unmanaged.iter().filter_map(|name| name.parse().ok()).collect(),
    }
}

/// Whether a site would leave a resource of this ticket running. A list that is too long counts.
pub(crate) fn would_not_stop(registry: &Registry, t: &Ticket, site: &MemberName) -> bool {
    registry
        .site_report(site)
        .is_some_and(|report| report.unmanaged.contains(&t.name) != Some(false))
}

/// The reason for refusing a move from a site that [`would_not_stop`] the service.
pub(crate) fn unmanaged_reason(site: &MemberName) -> Finding {
    let text = format!("{site} would not stop it: a resource is in maintenance or unmanaged");
    Finding::site(text, remedy!("at {site}: {}", Tierce::Cluster))
}

/// Why a grant to this site would end the service: it has nothing to run, and another site has.
pub(crate) fn nothing_to_run(registry: &Registry, t: &Ticket, site: &MemberName) -> Option<String> {
    let serves = |site: &MemberName| registry.site_report(site)?.serves.contains(&t.name);
    serves(site).filter(|serves| !serves)?;
    let other = registry.site_names().into_iter().find(|other| serves(other) == Some(true))?;
    Some(format!("it has no resource for this ticket, although {other} has"))
}

/// Whether a takeover would wait for a fence device that no other site has.
pub(crate) fn lacks_fence(registry: &Registry, t: &Ticket, holder: &MemberName) -> bool {
    let lacks = |site: &MemberName| {
        registry.site_report(site).and_then(|report| report.fences.contains(holder)) == Some(false)
    };
    (t.policy.mode, t.policy.regrant) == (Mode::Auto, Regrant::Fenced)
        && registry.site_names().iter().filter(|site| *site != holder).all(lacks)
}
