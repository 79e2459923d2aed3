//! Determines the safeguard that keeps each resource from outlasting its lease (C5). Performs no
//! I/O.
//!
//! The checks of agent.toml, of a CIB and of a running site all build a [`ProtectionAssessment`],
//! so their verdicts agree.

use serde::{Deserialize, Serialize};
use tierce_api::control::{FailoverMode, RegrantCondition};
use tierce_api::finding::{Cause, Finding, Severity};
use tierce_api::safeguard::{Safeguard, SafeguardView};
use tierce_api::units::Span;
use tierce_cib::views::ticket_deps::{CONTAINED_META_ATTRIBUTE, SITE_LOCAL_META_ATTRIBUTE};
use tierce_remedy::{Remedy, Tierce, Verb, remedy};

use crate::containment::{CgroupEscape, Containment, UncontainedReason};
use crate::inventory::{DATA_STORE_RESOURCE_ID, Inventory, Resource};

/// The entry of `accept-uncontained` that stands for all resources.
pub const ALL_RESOURCES_WILDCARD: &str = "*";

pub const USE_DRBD_DRIVER_HINT: &str = "write driver = \"drbd\", max-loss = \"0\" and \
    params = { resource = \"r0\" } into [ticket.data]; see docs/how-to/drbd.md";

/// The operator's choices for one ticket on one machine.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct ProtectionPolicy {
    pub ticket: String,
    /// Outside automatic mode, the operator's decision counts as a safeguard.
    pub mode: FailoverMode,
    /// Any value other than a plain lease expiry counts as protection by fencing.
    pub regrant: RegrantCondition,
    /// The guard's last resort resets the machine.
    #[serde(rename = "resets")]
    pub has_reset_last_resort: bool,
    /// Ids of resources, groups or clones, or `*`.
    #[serde(rename = "accepted")]
    pub accepted_uncontained: Vec<String>,
    /// The time for all stops at the end of a lease.
    pub stop_budget: Span,
}

/// Evaluates a ticket's resources against the operator's protection policy.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ProtectionAssessment {
    pub policy: ProtectionPolicy,
    pub inventory: Inventory,
}

impl ProtectionAssessment {
    fn safeguard_for(&self, resource: &Resource) -> Safeguard {
        let policy = &self.policy;
        let matches_resource = |name: &String| {
            name == ALL_RESOURCES_WILDCARD
                || *name == resource.id
                || resource.top_level_id.as_ref() == Some(name)
        };
        match resource.containment {
            Containment::Declared | Containment::Assumed => Safeguard::Cgroup,
            Containment::SelfProtected => Safeguard::BuiltinAgent,
            Containment::Uncontained(reason)
                if policy.has_reset_last_resort && reason != UncontainedReason::FreezePolicy =>
            {
                Safeguard::Reset
            }
            _ if policy.regrant != RegrantCondition::Lapse => Safeguard::Fencing,
            _ if policy.accepted_uncontained.iter().any(matches_resource) => {
                Safeguard::RiskAccepted
            }
            _ if policy.mode != FailoverMode::Auto => Safeguard::ManualTakeover,
            Containment::Uncontained(_) => Safeguard::Missing,
        }
    }

    pub fn safeguards(&self) -> Vec<SafeguardView> {
        let view = |resource: &Resource| SafeguardView {
            resource: resource.id.clone(),
            safeguard: self.safeguard_for(resource),
            containment: resource.containment.to_string()
                + if self.lacks_egress_rule(resource) { ", without the egress rule" } else { "" },
        };
        self.inventory.resources.iter().map(view).collect()
    }

    fn unprotected_resources(&self) -> impl Iterator<Item = &Resource> {
        let resources = self.inventory.resources.iter();
        resources.filter(|resource| self.safeguard_for(resource) == Safeguard::Missing)
    }

    /// The finding's remedy lists the configuration lines that would add a safeguard.
    pub fn missing_safeguard_finding(&self) -> Option<Finding> {
        self.uncontained_finding()
            .or_else(|| Some(self.drbd_finding(self.automatic_drbd().next()?)))
    }

    /// The DRBD resources that a takeover would promote without a driver or an operator's check.
    fn automatic_drbd(&self) -> impl Iterator<Item = &String> {
        self.inventory.drbd_resources.iter().filter(|_| self.policy.mode == FailoverMode::Auto)
    }

    fn uncontained_finding(&self) -> Option<Finding> {
        let Resource { id, containment, top_level_id, .. } = self.unprotected_resources().next()?;
        let (ticket, names) = (&self.policy.ticket, join_ids(self.unprotected_resources()));
        let text = format!(
            "{names} may outlast the lease of the automatic ticket {ticket} ({id} is {containment})"
        );
        let mut remedy = self.safeguard_remedy();
        if *containment == Containment::Uncontained(UncontainedReason::Adopted) {
            remedy = if top_level_id.is_some() {
                remedy!(
                    "end any maintenance, then: {} {id} (under Pacemaker: crm_resource --restart \
                     --resource {id}); or, {remedy}",
                    Verb::ClusterRestart
                )
            } else {
                let revoke = Tierce::TicketsRevoke(&ticket);
                remedy!("let Tierce start it: {revoke}, then grant it again; or, {remedy}")
            };
        }
        Some(self.config_finding(text, remedy))
    }

    /// Returns a finding only if a resource is unprotected now but was not in `old`, so that a
    /// safeguard that was already missing does not block a configuration change.
    pub fn newly_unprotected_finding(&self, old: &Self) -> Option<Finding> {
        let is_new =
            |resource: &Resource| old.unprotected_resources().all(|known| known.id != resource.id);
        let new_drbd =
            self.automatic_drbd().find(|id| old.automatic_drbd().all(|known| known != *id));
        (self.uncontained_finding().filter(|_| self.unprotected_resources().any(is_new)))
            .or_else(|| Some(self.drbd_finding(new_drbd?)))
    }

    /// Returns why the site must not get the ticket. The text is short, because other members limit
    /// its length.
    pub fn grant_refusal_reason(&self) -> Option<String> {
        if let Some(id) = self.automatic_drbd().next() {
            return Some(format!("{id} may have a stale disk; {}", drbd_remedy()));
        }
        // A resource that is uncontained only because of the machine's state does not count. That
        // state can change without notice, and must not prevent a takeover.
        let refuses =
            self.unprotected_resources().any(|resource| !resource.is_uncontained_by_machine_state);
        refuses.then(|| format!("a resource is not contained; {}", self.safeguard_remedy()))
    }

    fn safeguard_remedy(&self) -> Remedy {
        let mut accepted: Vec<_> = self.policy.accepted_uncontained.iter().collect();
        accepted.extend(self.unprotected_resources().map(|resource| &resource.id));
        let reset = if self.unprotected_resources().any(has_freeze_policy) {
            ""
        } else {
            "last-resort = \"watchdog\" into [guard], or "
        };
        let declaration =
            self.unprotected_resources().find_map(suggest_declaration).unwrap_or_default();
        remedy!(
            "in agent.toml, write {reset}regrant = \"fenced\" or accept-uncontained = {accepted:?} \
             into the ticket{declaration}"
        )
    }

    /// Returns the most serious weakness other than a missing safeguard. A missing egress rule
    /// and DRBD without its driver are always included.
    pub fn most_severe_warning(&self) -> Option<Finding> {
        let drbd = self.inventory.drbd_resources.first().map(|id| self.drbd_finding(id));
        let findings = [drbd, self.slow_stop_finding(), self.missing_egress_rule_finding()];
        let combined = findings.into_iter().flatten().reduce(|first, second| {
            self.config_finding(
                format!("{}; {}", first.text, second.text),
                remedy!("{}; {}", first.remedy, second.remedy),
            )
        });
        combined.or_else(|| self.missing_monitor_finding())
    }

    fn drbd_finding(&self, id: &str) -> Finding {
        let text = format!(
            "if {id} replicates to another site, a takeover can promote a stale disk and lose \
             acknowledged writes"
        );
        self.config_finding(text, drbd_remedy())
    }

    fn lacks_egress_rule(&self, resource: &Resource) -> bool {
        let is_store = resource.id == DATA_STORE_RESOURCE_ID
            && resource.containment == Containment::SelfProtected;
        self.inventory.lacks_bpf && (resource.containment.is_contained() || is_store)
    }

    fn missing_egress_rule_finding(&self) -> Option<Finding> {
        let names = join_ids(self.inventory.resources.iter().filter(|r| self.lacks_egress_rule(r)));
        (!names.is_empty() && self.policy.regrant == RegrantCondition::Lapse).then(|| {
            let text = format!(
                "Tierce may not call bpf here, so {names} can still send after the lease if agent \
                 and guard both hang"
            );
            self.config_finding(text, missing_bpf_remedy())
        })
    }

    /// Warns of a unit without a monitor. Tierce turns the unit's `Restart=` off, so only a monitor
    /// would restart the unit after a crash.
    fn missing_monitor_finding(&self) -> Option<Finding> {
        let id = self.inventory.unmonitored_units.first()?;
        let text = format!("{id} has no monitor, so nothing restarts its unit after a crash");
        Some(self.config_finding(text, remedy!("give it a monitor with an interval")))
    }

    /// Warns if the stops of the uncontained resources may take longer than the stop budget.
    fn slow_stop_finding(&self) -> Option<Finding> {
        let ProtectionPolicy {
            ticket, stop_budget, has_reset_last_resort: resets, regrant, ..
        } = &self.policy;
        let chain = Span(self.inventory.stop_chain_duration);
        if chain.0 <= stop_budget.0 {
            return None;
        }
        let names = join_ids(self.inventory.resources.iter().filter(|r| needs_stop_action(r)));
        let effect = match (resets, regrant) {
            (true, _) => "resets the machine at the end of a lease",
            (false, RegrantCondition::Lapse) => {
                "overlaps with the next site after the end of a lease"
            }
            (false, _) => "outlasts the lease, until the site is switched off",
        };
        let text = format!(
            "the stop of {names} may take {chain}, but the stop budget of {ticket} is \
             {stop_budget}: a slower stop {effect}"
        );
        let remedy =
            remedy!("lower the stop timeouts to what is needed, or choose a slower profile");
        Some(self.config_finding(text, remedy))
    }

    /// Names the resources that may still run at `site` after its lease expired, assuming that it
    /// is configured like this site.
    pub fn describe_overlap_risk(&self, site: &str) -> Option<String> {
        let resources = self.inventory.resources.iter();
        let names =
            join_ids(resources.filter(|resource| !self.safeguard_for(resource).is_enforced()));
        (!names.is_empty()).then(|| {
            format!("{names} may still run at {site}, which has confirmed no stop; check it there")
        })
    }

    fn config_finding(&self, text: String, remedy: Remedy) -> Finding {
        let finding = Finding::new(Severity::Degraded, Cause::Config, text, remedy);
        Finding { ticket: Some(self.policy.ticket.clone()), ..finding }
    }
}

/// Returns the clause of a remedy that declares the resource contained, unless that cannot be true.
fn suggest_declaration(resource: &Resource) -> Option<String> {
    use UncontainedReason::{Undeclared, UnitEscape};
    let Containment::Uncontained(reason) = resource.containment else { return None };
    let subject = match reason {
        Undeclared | UnitEscape(CgroupEscape::NoMainProcess) => "a plain daemon",
        // Another program may have caused these three while the unit started.
        UnitEscape(CgroupEscape::Address) => "a unit that adds no address",
        UnitEscape(CgroupEscape::Mount) => "a unit that mounts nothing",
        UnitEscape(CgroupEscape::NewSession) => "a unit that runs no su",
        _ => return None,
    };
    Some(if resource.top_level_id.is_some() {
        format!("; for {subject}, the meta attribute {CONTAINED_META_ATTRIBUTE}=true")
    } else {
        format!("; for {subject}, contained = true")
    })
}

/// A CIB does not show where DRBD's peer is, so the operator has to say it.
fn drbd_remedy() -> Remedy {
    remedy!(
        "if its peer is in this site, set the meta attribute {SITE_LOCAL_META_ATTRIBUTE}=true; \
         otherwise use mode = \"confirm\", and check the disk before each takeover"
    )
}

/// Lists the ways to rule out an overlap on a machine that forbids `bpf`.
pub fn missing_bpf_remedy() -> Remedy {
    remedy!(
        "allow bpf (--system-call-filter=bpf for systemd-nspawn), or write regrant = \"fenced\" \
         into the ticket"
    )
}

/// Returns `true` for an uncontained resource that must stop when its ticket is lost. Only these
/// count towards the inventory's `stop_chain_duration`.
pub fn needs_stop_action(resource: &Resource) -> bool {
    resource.containment.needs_safeguard() && !has_freeze_policy(resource)
}

fn has_freeze_policy(resource: &Resource) -> bool {
    resource.containment == Containment::Uncontained(UncontainedReason::FreezePolicy)
}

fn join_ids<'a>(resources: impl Iterator<Item = &'a Resource>) -> String {
    resources.map(|resource| resource.id.as_str()).collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;

    const UNDECLARED_SCRIPT: Containment = Containment::Uncontained(UncontainedReason::Undeclared);

    fn auto_mode_assessment(containment: Containment) -> ProtectionAssessment {
        let mut assessment = ProtectionAssessment::default();
        assessment.policy.mode = FailoverMode::Auto;
        assessment.inventory.resources.push(Resource::new("fs", containment));
        assessment
    }

    #[test]
    fn any_safeguard_suffices_but_only_reset_and_fencing_prevent_overlap() {
        let base = || auto_mode_assessment(UNDECLARED_SCRIPT).policy;
        let accept =
            |name: &str| ProtectionPolicy { accepted_uncontained: vec![name.to_owned()], ..base() };
        for (policy, expected, is_risky) in [
            (ProtectionPolicy { has_reset_last_resort: true, ..base() }, Safeguard::Reset, false),
            (
                ProtectionPolicy { regrant: RegrantCondition::Fenced, ..base() },
                Safeguard::Fencing,
                false,
            ),
            (
                ProtectionPolicy { mode: FailoverMode::Confirm, ..base() },
                Safeguard::ManualTakeover,
                true,
            ),
            (accept("fs"), Safeguard::RiskAccepted, true),
            (accept("*"), Safeguard::RiskAccepted, true),
            (accept("ip"), Safeguard::Missing, true),
        ] {
            let assessment =
                ProtectionAssessment { policy, ..auto_mode_assessment(UNDECLARED_SCRIPT) };
            assert_eq!(assessment.safeguards()[0].safeguard, expected);
            assert_eq!(assessment.describe_overlap_risk("paris").is_some(), is_risky);
            let line = r#"accept-uncontained = ["ip", "fs"]"#;
            let has_line =
                assessment.missing_safeguard_finding().map(|finding| finding.remedy.contains(line));
            assert_eq!(has_line, (expected == Safeguard::Missing).then_some(true));
        }
    }

    #[test]
    fn remedy_offers_a_declaration_unless_the_escape_is_certain() {
        for (escape, is_offered) in [
            (CgroupEscape::Address, true),
            (CgroupEscape::Mount, true),
            (CgroupEscape::NewSession, true),
            (CgroupEscape::NoMainProcess, true),
            (CgroupEscape::LoginSession, false),
            (CgroupEscape::ManagerClient, false),
            (CgroupEscape::NotAService, false),
        ] {
            let containment = Containment::Uncontained(UncontainedReason::UnitEscape(escape));
            let finding = auto_mode_assessment(containment).missing_safeguard_finding().unwrap();
            assert_eq!(finding.remedy.contains("contained = true"), is_offered, "{escape:?}");
        }
    }

    #[test]
    fn drbd_without_its_driver_rules_automatic_takeovers_out() {
        let before = auto_mode_assessment(Containment::Declared);
        for (mode, is_refused) in [(FailoverMode::Auto, true), (FailoverMode::Confirm, false)] {
            let mut assessment = before.clone();
            assessment.policy.mode = mode;
            assessment.inventory.drbd_resources.push("disk".to_owned());
            assert_eq!(assessment.missing_safeguard_finding().is_some(), is_refused);
            assert_eq!(assessment.newly_unprotected_finding(&before).is_some(), is_refused);
            assert_eq!(assessment.grant_refusal_reason().is_some(), is_refused);
            assert_eq!(assessment.newly_unprotected_finding(&assessment), None);
        }
    }

    #[test]
    fn adopted_resource_finding_names_an_unobserved_start() {
        let mut assessment =
            auto_mode_assessment(Containment::Uncontained(UncontainedReason::Adopted));
        let Finding { text, remedy, .. } = assessment.uncontained_finding().unwrap();
        assert!(text.contains("did not observe its start"), "{text}");
        assert!(remedy.contains("tickets revoke"), "{remedy}");
        assessment.inventory.resources[0].top_level_id = Some("group".to_owned());
        let Finding { remedy, .. } = assessment.uncontained_finding().unwrap();
        assert!(remedy.contains("cluster restart fs") && !remedy.contains("revoke"), "{remedy}");
    }

    #[test]
    fn runtime_loss_of_containment_warns_without_blocking_grants() {
        for reason in [
            UncontainedReason::NoCgroups,
            UncontainedReason::Adopted,
            UncontainedReason::UnitEscape(CgroupEscape::Mount),
        ] {
            for (expected, refuses) in [(Containment::Assumed, false), (UNDECLARED_SCRIPT, true)] {
                let mut assessment = auto_mode_assessment(expected);
                assessment.inventory.resources[0]
                    .downgrade_containment(Containment::Uncontained(reason));
                assert!(assessment.missing_safeguard_finding().is_some());
                assert_eq!(assessment.grant_refusal_reason().is_some(), refuses);
                assert_eq!(assessment.newly_unprotected_finding(&assessment), None);
            }
        }
    }

    #[test]
    fn missing_bpf_warning_is_combined_with_slow_stop_warning() {
        let mut assessment = auto_mode_assessment(Containment::SelfProtected);
        assessment.inventory.lacks_bpf = true;
        assert_eq!(assessment.most_severe_warning(), None);
        assessment
            .inventory
            .resources
            .push(Resource::new(DATA_STORE_RESOURCE_ID, Containment::SelfProtected));
        assessment.inventory.stop_chain_duration = std::time::Duration::from_secs(9);
        let Finding { text, remedy, .. } = assessment.most_severe_warning().unwrap();
        assert!(text.contains("primary can still send") && text.contains("stop budget"), "{text}");
        assert!(remedy.contains(r#"regrant = "fenced""#));
        assert_eq!(assessment.grant_refusal_reason(), None);
    }

    #[test]
    fn reset_does_not_protect_resource_with_freeze_policy() {
        let mut assessment =
            auto_mode_assessment(Containment::Uncontained(UncontainedReason::FreezePolicy));
        assessment.policy.has_reset_last_resort = true;
        assert!(!assessment.missing_safeguard_finding().unwrap().remedy.contains("last-resort"));
    }
}
