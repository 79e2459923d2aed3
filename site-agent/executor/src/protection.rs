//! Decides what keeps each resource of a ticket from outlasting its lease (C5). It does no I/O.
//!
//! Every check of a file, a CIB or a running site builds an [`Assessment`], so they all agree.

use serde::{Deserialize, Serialize};
use tierce_api::control::{Mode, Regrant};
use tierce_api::finding::{Cause, Finding, Severity};
use tierce_api::safeguard::{Safeguard, SafeguardView};
use tierce_api::units::Span;
use tierce_cib::views::ties::CONTAINED;
use tierce_remedy::{Remedy, Tierce, remedy};

use crate::containment::{Containment, Escape, Reason};
use crate::inventory::{Inventory, PRIMARY, Resource};

/// The entry of `accept-uncontained` that stands for all resources.
pub const ACCEPT_ALL: &str = "*";

/// The operator's choices for one ticket on one machine.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct ProtectionPolicy {
    /// The name of the ticket.
    pub ticket: String,
    /// Who starts a takeover.
    pub mode: Mode,
    /// What a takeover waits for.
    pub regrant: Regrant,
    /// The guard's last resort resets the machine.
    pub resets: bool,
    /// The ticket's `accept-uncontained`.
    pub accepted: Vec<String>,
    /// The time for all stops at the end of a lease.
    pub stop_budget: Span,
}

/// A ticket's resources under a policy.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Assessment {
    /// The operator's choices.
    pub policy: ProtectionPolicy,
    /// The resources.
    pub inventory: Inventory,
}

impl Assessment {
    fn safeguard(&self, resource: &Resource) -> Safeguard {
        let policy = &self.policy;
        let names_it = |name: &String| {
            name == ACCEPT_ALL || *name == resource.id || resource.top_level.as_ref() == Some(name)
        };
        match resource.containment {
            Containment::Declared | Containment::Assumed => Safeguard::Cgroup,
            Containment::SelfProtected => Safeguard::Agent,
            Containment::Uncontained(reason) if policy.resets && reason != Reason::FreezePolicy => {
                Safeguard::Reset
            }
            _ if policy.regrant != Regrant::Lapse => Safeguard::Fencing,
            _ if policy.accepted.iter().any(names_it) => Safeguard::Accepted,
            _ if policy.mode != Mode::Auto => Safeguard::Operator,
            Containment::Uncontained(_) => Safeguard::Missing,
        }
    }

    /// What protects each resource.
    pub fn safeguards(&self) -> Vec<SafeguardView> {
        let view = |resource: &Resource| SafeguardView {
            resource: resource.id.clone(),
            safeguard: self.safeguard(resource),
            containment: resource.containment.to_string()
                + if self.lacks_rule(resource) { ", without the egress rule" } else { "" },
        };
        self.inventory.resources.iter().map(view).collect()
    }

    fn unprotected(&self) -> impl Iterator<Item = &Resource> {
        let resources = self.inventory.resources.iter();
        resources.filter(|resource| self.safeguard(resource) == Safeguard::Missing)
    }

    /// Reports the resources for which the operator has yet to choose, with the lines to write.
    pub fn missing_choice(&self) -> Option<Finding> {
        let Resource { id, containment, .. } = self.unprotected().next()?;
        let (ticket, names) = (&self.policy.ticket, join_ids(self.unprotected()));
        let text = format!(
            "{names} may outlast the lease of the automatic ticket {ticket} ({id} is {containment})"
        );
        let mut next = self.choices();
        if *containment == Containment::Uncontained(Reason::Adopted) {
            let revoke = Tierce::TicketsRevoke(&ticket);
            next = remedy!("let Tierce start it: {revoke}, then grant it again; or, {next}");
        }
        Some(self.finding(text, next))
    }

    /// The reason for refusing a change from `old`. A gap that exists already blocks no change.
    pub fn regression_from(&self, old: &Self) -> Option<Finding> {
        let is_new = |resource: &Resource| old.unprotected().all(|known| known.id != resource.id);
        self.missing_choice().filter(|_| self.unprotected().any(is_new))
    }

    /// Why the site must not get the ticket. The text is short, because other members bound it.
    pub fn grant_refusal(&self) -> Option<String> {
        // The state of a machine can change without notice, so it must not prevent a takeover.
        let refuses = self.unprotected().any(|resource| !resource.is_circumstantial);
        refuses.then(|| format!("a resource is not contained; {}", self.choices()))
    }

    fn choices(&self) -> Remedy {
        let mut accepted: Vec<_> = self.policy.accepted.iter().collect();
        accepted.extend(self.unprotected().map(|resource| &resource.id));
        let reset = if self.unprotected().any(is_frozen) {
            ""
        } else {
            "last-resort = \"watchdog\" into [guard], or "
        };
        let may_declare = |resource: &&Resource| {
            matches!(
                resource.containment,
                Containment::Uncontained(Reason::Undeclared | Reason::Unit(Escape::NoMainProcess))
            )
        };
        let declaration = match self.unprotected().find(may_declare).map(|r| &r.top_level) {
            Some(Some(_)) => format!("; for a plain daemon, the meta attribute {CONTAINED}=true"),
            Some(None) => "; for a plain daemon, contained = true".to_owned(),
            None => String::new(),
        };
        remedy!(
            "in agent.toml, write {reset}regrant = \"fenced\" or accept-uncontained = {accepted:?} \
             into the ticket{declaration}"
        )
    }

    /// The worst weakness that needs no choice. No other one hides a missing egress rule.
    pub fn warning(&self) -> Option<Finding> {
        match (self.slow_stops(), self.missing_rule()) {
            (Some(slow), Some(rule)) => Some(self.finding(
                format!("{}; {}", slow.text, rule.text),
                remedy!("{}; {}", slow.next, rule.next),
            )),
            (slow, rule) => slow.or(rule).or_else(|| self.missing_monitor()),
        }
    }

    fn lacks_rule(&self, resource: &Resource) -> bool {
        let is_store = resource.id == PRIMARY && resource.containment == Containment::SelfProtected;
        self.inventory.lacks_bpf && (resource.containment.is_contained() || is_store)
    }

    fn missing_rule(&self) -> Option<Finding> {
        let names = join_ids(self.inventory.resources.iter().filter(|r| self.lacks_rule(r)));
        (!names.is_empty() && self.policy.regrant == Regrant::Lapse).then(|| {
            let text = format!(
                "Tierce may not call bpf here, so {names} can still send after the lease if agent \
                 and guard both hang"
            );
            self.finding(text, missing_bpf_remedy())
        })
    }

    /// Tierce turns a unit's `Restart=` off, so only a monitor brings it back.
    fn missing_monitor(&self) -> Option<Finding> {
        let id = self.inventory.unmonitored_units.first()?;
        let text = format!("{id} has no monitor, so nothing restarts its unit after a crash");
        Some(self.finding(text, remedy!("give it a monitor with an interval")))
    }

    /// Warns if the stops of the uncontained resources may take longer than the stop budget.
    fn slow_stops(&self) -> Option<Finding> {
        let ProtectionPolicy { ticket, stop_budget, resets, regrant, .. } = &self.policy;
        let chain = Span(self.inventory.stop_chain);
        if chain.0 <= stop_budget.0 {
            return None;
        }
        let names = join_ids(self.inventory.resources.iter().filter(|r| needs_stop_action(r)));
        let effect = match (resets, regrant) {
            (true, _) => "resets the machine at the end of a lease",
            (false, Regrant::Lapse) => "overlaps with the next site after the end of a lease",
            (false, _) => "outlasts the lease, until the site is switched off",
        };
        let text = format!(
            "the stop of {names} may take {chain}, but the stop budget of {ticket} is \
             {stop_budget}: a slower stop {effect}"
        );
        let next = remedy!("lower the stop timeouts to what is needed, or choose a slower profile");
        Some(self.finding(text, next))
    }

    /// Names what may still run at `site` after a lapse, if it is set up like this one.
    pub fn risk_after_lapse(&self, site: &str) -> Option<String> {
        let resources = self.inventory.resources.iter();
        let names = join_ids(resources.filter(|resource| !self.safeguard(resource).is_enforced()));
        (!names.is_empty()).then(|| {
            format!("{names} may still run at {site}, which has confirmed no stop; check it there")
        })
    }

    fn finding(&self, text: String, next: Remedy) -> Finding {
        let finding = Finding::new(Severity::Degraded, Cause::Config, text, next);
        Finding { ticket: Some(self.policy.ticket.clone()), ..finding }
    }
}

/// What excludes an overlap on a machine that forbids `bpf`.
pub fn missing_bpf_remedy() -> Remedy {
    remedy!(
        "allow bpf (--system-call-filter=bpf for systemd-nspawn), or write regrant = \"fenced\" \
         into the ticket"
    )
}

/// Whether the resource counts in [`Inventory::stop_chain`].
pub fn needs_stop_action(resource: &Resource) -> bool {
    resource.containment.needs_choice() && !is_frozen(resource)
}

fn is_frozen(resource: &Resource) -> bool {
    resource.containment == Containment::Uncontained(Reason::FreezePolicy)
}

fn join_ids<'a>(resources: impl Iterator<Item = &'a Resource>) -> String {
    resources.map(|resource| resource.id.as_str()).collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;

    const SCRIPT: Containment = Containment::Uncontained(Reason::Undeclared);

    fn automatic(containment: Containment) -> Assessment {
        let mut assessment = Assessment::default();
        assessment.policy.mode = Mode::Auto;
        assessment.inventory.resources.push(Resource::new("fs", containment));
        assessment
    }

    #[test]
    fn each_choice_suffices_but_only_some_exclude_an_overlap() {
        let base = || automatic(SCRIPT).policy;
        let accept = |name: &str| ProtectionPolicy { accepted: vec![name.to_owned()], ..base() };
        for (policy, expected, is_risky) in [
            (ProtectionPolicy { resets: true, ..base() }, Safeguard::Reset, false),
            (ProtectionPolicy { regrant: Regrant::Fenced, ..base() }, Safeguard::Fencing, false),
            (ProtectionPolicy { mode: Mode::Confirm, ..base() }, Safeguard::Operator, true),
            (accept("fs"), Safeguard::Accepted, true),
            (accept("*"), Safeguard::Accepted, true),
            (accept("ip"), Safeguard::Missing, true),
        ] {
            let assessment = Assessment { policy, ..automatic(SCRIPT) };
            assert_eq!(assessment.safeguards()[0].safeguard, expected);
            assert_eq!(assessment.risk_after_lapse("paris").is_some(), is_risky);
            let line = r#"accept-uncontained = ["ip", "fs"]"#;
            let has_line = assessment.missing_choice().map(|finding| finding.next.contains(line));
            assert_eq!(has_line, (expected == Safeguard::Missing).then_some(true));
        }
    }

    #[test]
    fn a_discovery_is_a_finding_and_blocks_neither_grants_nor_other_changes() {
        for reason in [Reason::NoCgroups, Reason::Adopted, Reason::Unit(Escape::Mount)] {
            for (expected, refuses) in [(Containment::Assumed, false), (SCRIPT, true)] {
                let mut assessment = automatic(expected);
                assessment.inventory.resources[0].observe(Containment::Uncontained(reason));
                assert!(assessment.missing_choice().is_some());
                assert_eq!(assessment.grant_refusal().is_some(), refuses);
                assert_eq!(assessment.regression_from(&assessment), None);
            }
        }
    }

    #[test]
    fn a_store_without_bpf_gets_a_warning_that_a_slow_stop_does_not_hide() {
        let mut assessment = automatic(Containment::SelfProtected);
        assessment.inventory.lacks_bpf = true;
        assert_eq!(assessment.warning(), None);
        assessment.inventory.resources.push(Resource::new(PRIMARY, Containment::SelfProtected));
        assessment.inventory.stop_chain = std::time::Duration::from_secs(9);
        let Finding { text, next, .. } = assessment.warning().unwrap();
        assert!(text.contains("primary can still send") && text.contains("stop budget"), "{text}");
        assert!(next.contains(r#"regrant = "fenced""#));
        assert_eq!(assessment.grant_refusal(), None);
    }

    #[test]
    fn a_reset_does_not_cover_a_frozen_resource() {
        let mut assessment = automatic(Containment::Uncontained(Reason::FreezePolicy));
        assessment.policy.resets = true;
        assert!(!assessment.missing_choice().unwrap().next.contains("last-resort"));
    }
}
