//! Keeps an address at one site, even if the sites give it to different tickets (decision 0082).
//!
//! A site claims an address by holding a ticket whose endpoint report lists it. It opens the
//! address only if the ledger has its own claim and no other. The ledger orders all grants and
//! reports, so the later of two claimants always sees the earlier one.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use tierce_config::{RouteConfig, TicketConfig};
use tierce_ticket::endpoints::Endpoint;
use tierce_ticket::ids::{MemberName, Term, TicketId, TicketName};
use tierce_ticket::registry::{FreeReason, Ownership, Registry, Ticket};

/// The name of the ticket that each address belongs to at this site.
pub(crate) type AddressOwners = BTreeMap<IpAddr, String>;

/// The differences between the endpoints that this site reports and its file, by ticket name.
#[derive(Clone, Debug, Default)]
pub(crate) struct ClaimOverrides {
    /// A reload is about to open these addresses, or has not closed them yet.
    pub(crate) reserved: BTreeMap<String, BTreeSet<IpAddr>>,
    /// A running ticket still announces these routes from before a reload.
    pub(crate) routes_in_force: BTreeMap<String, Vec<RouteConfig>>,
    /// These tickets were refused. They claim nothing, so that the rival's agent can restart.
    pub(crate) withdrawn: BTreeSet<String>,
    /// The ledger does not show these withdrawals yet. They cannot be cancelled, because their
    /// reports may be on their way.
    pub(crate) pending_withdrawals: BTreeSet<String>,
}

impl ClaimOverrides {
    pub(crate) fn withdraw(&mut self, name: &str) {
        self.withdrawn.insert(name.to_owned());
        self.pending_withdrawals.insert(name.to_owned());
    }

    pub(crate) fn is_withdrawn(&self, name: &str) -> bool {
        self.withdrawn.contains(name) || self.pending_withdrawals.contains(name)
    }
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{site} may serve {ip} under {ticket}; give the address to one ticket at all sites")]
pub(crate) struct RivalClaim {
    ip: IpAddr,
    site: MemberName,
    ticket: TicketName,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum ClaimError {
    #[error(transparent)]
    Contested(RivalClaim),
    #[error("the ledger has not recorded this site's new addresses; that needs a majority")]
    Unrecorded,
}

pub(crate) fn address_owners(tickets: &[TicketConfig]) -> AddressOwners {
    tickets.iter().flat_map(|t| t.addresses.iter().map(move |a| (a.ip, t.name.clone()))).collect()
}

/// Returns the holder, or else a lost holder whose stop the ticket's policy does not yet assume.
fn possibly_active_site(ticket: &Ticket) -> Option<&MemberName> {
    match &ticket.ownership {
        Ownership::Held { site, .. } => Some(site),
        Ownership::Free { reason: FreeReason::Lost { site, .. }, .. } => {
            ticket.unmet_regrant_condition().is_some().then_some(site)
        }
        Ownership::Free { .. } => None,
    }
}

fn reported_addresses(ticket: &Ticket, site: &MemberName) -> impl Iterator<Item = IpAddr> {
    let endpoints = ticket.endpoint_report(site).into_iter().flat_map(|report| &report.endpoints);
    endpoints.filter_map(Endpoint::service_address)
}

/// Returns the tickets of `pending` for which the ledger lists no address of `site`.
pub(crate) fn find_recorded_withdrawals(
    registry: &Registry,
    site: &MemberName,
    mut pending: BTreeSet<String>,
) -> BTreeSet<String> {
    for ticket in registry.tickets().filter(|t| reported_addresses(t, site).next().is_some()) {
        pending.remove(ticket.name.as_str());
    }
    pending
}

/// Returns the claims of other sites, each with the name of the local ticket that it blocks.
pub(crate) fn find_rival_claims(
    registry: &Registry,
    local_site: &MemberName,
    owners: &AddressOwners,
) -> Vec<(String, RivalClaim)> {
    let mut rivals = Vec::new();
    for ticket in registry.tickets() {
        let Some(site) = possibly_active_site(ticket).filter(|site| *site != local_site) else {
            continue;
        };
        for ip in reported_addresses(ticket, site) {
            if let Some(owner) = owners.get(&ip)
                && owner.as_str() != ticket.name.as_str()
            {
                let rival = RivalClaim { ip, site: site.clone(), ticket: ticket.name.clone() };
                rivals.push((owner.clone(), rival));
            }
        }
    }
    rivals
}

/// The state of a site's claims at one ledger index. One snapshot serves all starts of a takeover.
#[derive(Debug)]
pub(crate) struct ClaimSnapshot {
    terms: BTreeMap<TicketId, Term>,
    errors: BTreeMap<String, ClaimError>,
}

impl ClaimSnapshot {
    pub(crate) fn capture(
        registry: &Registry,
        local_site: &MemberName,
        owners: &AddressOwners,
        pending_withdrawals: &BTreeSet<String>,
    ) -> Self {
        let mut recorded = BTreeSet::new();
        for ticket in registry.tickets().filter(|t| !pending_withdrawals.contains(t.name.as_str()))
        {
            let is_owned = |ip: &IpAddr| {
                owners.get(ip).is_some_and(|owner| owner.as_str() == ticket.name.as_str())
            };
            recorded.extend(reported_addresses(ticket, local_site).filter(is_owned));
        }
        let unrecorded = owners.iter().filter(|(ip, _)| !recorded.contains(*ip));
        let mut errors: BTreeMap<_, _> =
            unrecorded.map(|(_, name)| (name.clone(), ClaimError::Unrecorded)).collect();
        for (name, rival) in find_rival_claims(registry, local_site, owners) {
            errors.insert(name, ClaimError::Contested(rival));
        }
        Self { terms: registry.tickets().map(|t| (t.id, t.last_term)).collect(), errors }
    }

    /// A snapshot from before a grant may lack a rival that came first.
    pub(crate) fn includes_grant(&self, ticket: TicketId, term: Term) -> bool {
        self.terms.get(&ticket).is_some_and(|last_term| *last_term >= term)
    }

    pub(crate) fn check_ticket(&self, name: &str) -> Result<(), ClaimError> {
        self.errors.get(name).cloned().map_or(Ok(()), Err)
    }

    /// Reports a rival first, because waiting does not resolve that error.
    pub(crate) fn check_all(self) -> Result<(), ClaimError> {
        let errors = self.errors.into_values();
        errors.min_by_key(|error| *error == ClaimError::Unrecorded).map_or(Ok(()), Err)
    }
}
