//! Health checks that status, doctor, drills and `pki` share.

use std::time::Duration;

use tierce_remedy::{Tierce, remedy};
pub use tierce_ticket::limits::DISK_STALL_THRESHOLD;

use crate::control::{MemberView, Role, VotingStatus};
use crate::finding::{Cause, Finding, Severity};

/// A certificate that expires within this time is reported as a fault. Automatic renewal starts 30
/// days before expiry, so by then renewal has been failing for 16 days.
pub const CERTIFICATE_EXPIRY_MARGIN: Duration = Duration::from_hours(14 * 24);

pub fn check_certificate_expiry(days_left: f64) -> Option<Finding> {
    let state = if days_left > 0.0 { "expires within two weeks" } else { "has expired" };
    (days_left * 86_400.0 < CERTIFICATE_EXPIRY_MARGIN.as_secs_f64()).then(|| {
        let next_step = remedy!("check the clock, and the authority that {} names", Tierce::Status);
        Finding::site_fault(format!("the certificate {state}"), next_step)
    })
}

/// Reports a member that is not connected, has no vote, or does not renew the leases.
pub fn find_voter_fault(member: &MemberView) -> Option<Finding> {
    let name = &member.name;
    if !member.connected {
        let daemon = if member.role == Role::Site { "agent" } else { "arbitrator" };
        let text = format!("{name} cannot be reached; another loss may stop the services");
        let address = member.addresses.first().unwrap_or(name);
        let next_step = remedy!(
            "at {name}: systemctl status tierce-{daemon}; if it runs, let UDP to {address} pass"
        );
        return Some(Finding::new(Severity::Degraded, Cause::MemberLost, text, next_step));
    }
    if member.voting_status != VotingStatus::Voter {
        let text = format!("{name} has no vote: its store is new or empty");
        let next_step = Tierce::SitesAdmit(name);
        return Some(Finding::new(Severity::Degraded, Cause::NoVote, text, next_step));
    }
    (member.promise_left_ms == Some(0)).then(|| {
        let text = format!("{name} is connected, but does not renew the leases");
        let next_step = remedy!("at {name}: {}", Tierce::Status);
        Finding::new(Severity::Degraded, Cause::NoVote, text, next_step)
    })
}

pub fn distrusted_clock_finding() -> Finding {
    Finding::site_fault(
        "the clock runs slower than those of a majority, so the site holds no ticket",
        remedy!("repair the clock; the site is ready again ten lease times later"),
    )
}

/// A member with a stalled disk still renews leases, but cannot vote for a failover (S3).
pub fn stalled_disk_finding(member: &str) -> Finding {
    let text = format!("the disk of {member} is stalled; a failover may be impossible");
    let next_step = remedy!(
        "at {member}: thaw, free up or repair the disk of the data directory; a node's failure \
         looks the same for a few seconds"
    );
    Finding::new(Severity::Degraded, Cause::NoVote, text, next_step)
}

/// Adds the name of `site` to a finding that this site made about itself, so that the finding also
/// makes sense when shown at another site.
pub fn prefix_finding_with_site(site: &str, finding: &Finding) -> Finding {
    Finding::site_fault(
        format!("{site}: {}", finding.text),
        remedy!("at {site}: {}", finding.remedy),
    )
}

/// Reports `member` if its configuration file differs in shared settings from that of `observer`,
/// the site that produced the view.
pub fn find_config_mismatch(member: &MemberView, observer: &str) -> Option<Finding> {
    (member.same_config == Some(false)).then(|| {
        // Sort the names, so that both sites report the same sentence.
        let mut pair = [member.name.as_str(), observer];
        pair.sort_unstable();
        let text = format!("the files of {} differ in shared settings", pair.join(" and "));
        Finding::new(Severity::Degraded, Cause::Config, text, Tierce::ConfigDiff)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prometheus_alert_uses_same_certificate_margin() {
        assert!(
            check_certificate_expiry(13.9).is_some() && check_certificate_expiry(14.0).is_none()
        );
        let days = CERTIFICATE_EXPIRY_MARGIN.as_secs() / 86_400;
        let alert = format!("tierce_cert_expiry_timestamp_seconds - time() < {days} * 86400");
        assert!(include_str!("../../../deploy/prometheus/tierce.rules.yml").contains(&alert));
    }
}
