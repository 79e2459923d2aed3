//! The rules that several commands apply to the same facts: status, doctor, drills and `pki`.

use std::time::Duration;

use tierce_remedy::{Tierce, remedy};

use crate::control::{MemberView, Role, Suffrage};
use crate::finding::{Cause, Finding, Severity};

/// A certificate that ends within this time is a fault. Its renewal begins 30 days before the end,
/// so it has been failing for 16 days.
pub const CERTIFICATE_MARGIN: Duration = Duration::from_hours(14 * 24);

/// Judges a certificate that ends in `days_left` days.
pub fn certificate(days_left: f64) -> Option<Finding> {
    (days_left * 86_400.0 < CERTIFICATE_MARGIN.as_secs_f64())
        .then(|| Finding::site("the certificate ends within two weeks", Tierce::PkiRotateHelp))
}

/// Reports a member that is not connected, has no vote, or does not renew the leases.
pub fn member(member: &MemberView) -> Option<Finding> {
    let name = &member.name;
    if !member.connected {
        let daemon = if member.role == Role::Site { "agent" } else { "arbitrator" };
        let text = format!("{name} cannot be reached; another loss may stop the services");
        let next = remedy!("check the link; at {name}: systemctl status tierce-{daemon}");
        return Some(Finding::new(Severity::Degraded, Cause::MemberLost, text, next));
    }
    if member.standing != Suffrage::Voter {
        let text = format!("{name} has no vote: its store is new or empty");
        let next = Tierce::SitesAdmit(name);
        return Some(Finding::new(Severity::Degraded, Cause::NoVote, text, next));
    }
    (member.promise_left_ms == Some(0)).then(|| {
        let text = format!("{name} is connected, but does not renew the leases");
        let next = remedy!("at {name}: {}", Tierce::Status);
        Finding::new(Severity::Degraded, Cause::NoVote, text, next)
    })
}

/// Reports a site that distrusts its own clock for this reason.
pub fn distrusted_clock(reason: &str) -> Finding {
    Finding::site(reason, remedy!("repair the clock, then: systemctl restart tierce-agent"))
}

/// Names `site` in one of its own findings, so that the finding reads the same at every site.
pub fn at_site(site: &str, finding: &Finding) -> Finding {
    Finding::site(format!("{site}: {}", finding.text), remedy!("at {site}: {}", finding.next))
}

/// Reports a site whose file differs from that of `observer`, the site that made the view.
pub fn configuration(member: &MemberView, observer: &str) -> Option<Finding> {
    (member.same_config == Some(false)).then(|| {
        // Both sites report the same sentence.
        let mut pair = [member.name.as_str(), observer];
        pair.sort_unstable();
        let text = format!("the files of {} differ in what must be equal", pair.join(" and "));
        Finding::new(Severity::Degraded, Cause::Config, text, Tierce::ConfigDiff)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_shipped_alert_has_the_same_margin_for_certificates() {
        assert!(certificate(13.9).is_some() && certificate(14.0).is_none());
        let days = CERTIFICATE_MARGIN.as_secs() / 86_400;
        let alert = format!("tierce_cert_expiry_timestamp_seconds - time() < {days} * 86400");
        assert!(include_str!("../../../deploy/prometheus/tierce.rules.yml").contains(&alert));
    }
}
