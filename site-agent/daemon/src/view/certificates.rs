//! What status says about keys, certificates and the authority.

use std::collections::BTreeSet;
use std::time::SystemTime;

use tierce_api::control::{AuthorityView, CertificateView, Role};
use tierce_api::finding::{Cause, Finding, Severity};
use tierce_api::health::check_certificate_expiry;
use tierce_link::link::CertificateRefusal;
use tierce_link::{CertInfo, Link, Refusal, RefusedBy, Tenant};
use tierce_remedy::{Remedy, Tierce, Verb, remedy};

use super::AgentSnapshot;
use crate::keys::removal::is_removal_finished;

/// Renewal is due 30 days before the end. A day later, an absent authority is worth a finding.
const OVERDUE_DAYS_LEFT: f64 = 29.0;

#[derive(Clone, Debug, Default)]
pub(crate) struct KeyListState {
    pub(crate) certificates: Vec<CertificateView>,
    pub(crate) authority: Option<AuthorityView>,
    pub(crate) is_local_key_listed: bool,
    pub(crate) are_files_unusable: bool,
    pub(crate) refusals: Vec<CertificateRefusal>,
    /// The version of the list that has last removed a node of this site.
    pub(crate) last_node_removal: Option<u64>,
    pub(crate) is_shared_key_exposed: bool,
    pub(crate) untrusted_node_addresses: BTreeSet<String>,
}

impl KeyListState {
    pub(super) fn capture(link: &Link, tenant: &str) -> Option<Self> {
        let tenant = Tenant::new(tenant).ok()?;
        let trust = link.trust_state(&tenant)?;
        let (list, now) = (trust.key_list(), SystemTime::now());
        let listed = list.iter().flat_map(|list| list.certificates()).map(|c| &c.info);
        let local = trust.local_certificate().info;
        let location = list.and_then(|list| list.authority_location.clone());
        Some(Self {
            certificates: listed.filter(|c| !trust.is_revoked(c)).map(|c| view(c, now)).collect(),
            authority: location
                .map(|at| AuthorityView { site: at.site.to_string(), node: at.node }),
            is_local_key_listed: list.is_some_and(|l| l.is_listed(&local)),
            are_files_unusable: false,
            refusals: link.certificate_refusals(&tenant),
            untrusted_node_addresses: link.untrusted_node_addresses(),
            is_shared_key_exposed: list
                .is_some_and(|l| l.is_shared_key_exposed(&local.identity.name)),
            last_node_removal: list.and_then(|list| list.last_node_removal(&local.identity.name)),
        })
    }
}

fn view(certificate: &CertInfo, now: SystemTime) -> CertificateView {
    let seconds_left = match certificate.not_after.duration_since(now) {
        Ok(left) => left.as_secs_f64(),
        Err(overdue) => -overdue.duration().as_secs_f64(),
    };
    CertificateView {
        member: certificate.identity.name.to_string(),
        node: certificate.node.clone(),
        days_left: seconds_left / 86_400.0,
        is_not_yet_valid: now < certificate.not_before,
        key: certificate.key.to_string().chars().take(8).collect(),
    }
}

fn machine_name(certificate: &CertificateView) -> &str {
    certificate.node.as_ref().unwrap_or(&certificate.member)
}

impl AgentSnapshot {
    /// Reports the listed certificate that ends first, if the authority should have renewed it.
    pub(super) fn overdue_renewal_finding(&self) -> Option<Finding> {
        let keys = &self.local.keys;
        let first = keys.certificates.iter().min_by(|a, b| a.days_left.total_cmp(&b.days_left))?;
        let state = if first.days_left > 0.0 {
            format!("ends in {:.0} days", first.days_left.floor())
        } else {
            "has expired".to_owned()
        };
        let text = format!("the certificate of {} {state}", machine_name(first));
        let is_absent = |at: &&AuthorityView| {
            let state = &self.member_state;
            let mut present = state.connected_peers.keys().chain([&state.local_name]);
            !present.any(|name| name.as_str() == at.site)
        };
        let new_authority = Tierce::PkiNewAuthority;
        if let Some(at) = keys.authority.as_ref().filter(is_absent) {
            let text = format!("{at} has the authority and cannot be reached; {text}");
            let next = remedy!("bring {} back; if it is lost for good: {new_authority}", at.site);
            let finding = Finding::new(Severity::Degraded, Cause::MemberLost, text, next);
            return (first.days_left < OVERDUE_DAYS_LEFT).then_some(finding);
        }
        check_certificate_expiry(first.days_left)?;
        Some(match &keys.authority {
            Some(at) => Finding::site_fault(
                format!("{text}, and the authority at {at} has not renewed it"),
                remedy!(
                    "check the clocks, and the agent at {at}; if its authority is lost: \
                     {new_authority}"
                ),
            ),
            None => Finding::site_fault(
                format!("{text}, and no machine has the authority"),
                remedy!("restore its folder and restart that agent, or: {new_authority}"),
            ),
        })
    }

    pub(super) fn unusable_key_files_finding(&self) -> Option<Finding> {
        self.local.keys.are_files_unusable.then(|| {
            let text = "the key files are missing, damaged or foreign, so a restart would fail";
            Finding::site_fault(text, remedy!("see why: tierce-agent restart --dry-run"))
        })
    }

    pub(super) fn untrusted_node_finding(&self) -> Option<Finding> {
        let mut addresses = self.config.local_member()?.addresses.iter();
        let address = addresses.find(|a| self.local.keys.untrusted_node_addresses.contains(*a))?;
        Some(Finding::site_fault(
            format!("this node and the one at {address} do not trust each other's certificates"),
            remedy!(
                "if that node had the authority: {}; in any case, here: {}; there: {} --replace",
                Tierce::PkiNewAuthority,
                Tierce::Invite(&"NODE"),
                Verb::Join
            ),
        ))
    }

    pub(super) fn unfinished_removal_warning(&self) -> Option<Finding> {
        let (keys, state) = (&self.local.keys, &self.member_state);
        let (version, (_, local_id)) = (keys.last_node_removal?, state.cluster_and_member_id?);
        if keys.is_shared_key_exposed {
            return Some(Finding::site_fault(
                "a removed node has the key that the nodes share".to_owned(),
                remedy!("on each node: {}", Tierce::PkiRotate),
            ));
        }
        (!is_removal_finished(state.registry.as_ref()?, local_id, version)).then(|| {
            Finding::site_fault(
                "the site has not yet replaced the keys that a removed node knows".to_owned(),
                remedy!(
                    "wait a minute; then check that the agents of all nodes reach each other, and \
                     read their logs"
                ),
            )
        })
    }

    pub(super) fn future_certificate_warning(&self) -> Option<Finding> {
        let certificate = self.local.keys.certificates.iter().find(|c| c.is_not_yet_valid)?;
        Some(Finding::site_fault(
            format!("the certificate of {} is not valid yet", machine_name(certificate)),
            remedy!("correct the clock here, or where the authority is; it then renews by itself"),
        ))
    }

    /// Says why a certificate keeps this site and `peer` apart, and what to do. With `None`, any
    /// peer counts.
    pub(super) fn explain_refusal(&self, peer: Option<&str>) -> Option<(String, Remedy)> {
        let refusals = self.local.keys.refusals.iter();
        let refusal = refusals
            .filter(|refusal| peer.is_none_or(|peer| refusal.peer.as_str() == peer))
            .min_by_key(|refusal| refusal.refused_by == RefusedBy::Local)?;
        let (local, peer) = (self.member_state.local_name.as_str(), refusal.peer.as_str());
        let (judge, refused, machine) = match refusal.refused_by {
            RefusedBy::Peer => (peer, local, self.config.node.as_deref().unwrap_or(local)),
            RefusedBy::Local => (local, peer, peer),
        };
        let is_arbitrator =
            self.config.members.iter().any(|m| m.name == refused && m.role == Role::Arbitrator);
        let invite = if is_arbitrator {
            remedy!(
                "add {refused} again, as docs/how-to/disaster.md says: {}",
                Tierce::Invite(&refused)
            )
        } else {
            let (invite, join) = (Tierce::Invite(&machine), Verb::Join);
            remedy!("on a machine that works: {invite}; then at {machine}: {join} --replace")
        };
        let (reason, next) = match refusal.reason {
            Refusal::OutsideValidityPeriod => (
                "it has expired or is not valid yet, and its key is not listed",
                remedy!("compare the clocks; if they are right, {invite}"),
            ),
            Refusal::Revoked => ("it is revoked, or its key is retired", invite),
            Refusal::WrongCa => ("it comes from another authority", invite),
            _ => ("it is malformed", invite),
        };
        Some((format!("{judge} refuses the certificate of {refused}: {reason}"), next))
    }
}
