//! Checks that all sites have the same Samba SID, users, id mappings and shares, by comparing the
//! digests that the sites publish.

use tierce_agent::samba::{DigestSource, differing_sections, lacks_sid};
use tierce_api::check::Check;
use tierce_api::control::{SambaReport, TicketView};
use tierce_remedy::{Tierce, remedy};

/// Compares each site with the holder or, if there are no digests of a holder, with the first site
/// that has any. Returns no checks for a ticket without Samba.
pub(super) fn check_digests_match_across_sites(ticket: &TicketView, sites: &[&str]) -> Vec<Check> {
    let (name, mut checks, mut site_digests) = (&ticket.name, Vec::new(), Vec::new());
    let published = |site: &str| ticket.samba.get(site);
    if sites.iter().all(|site| published(site).is_none()) {
        return checks;
    }
    for &site in sites {
        match published(site) {
            Some(SambaReport::Digests(digests)) => site_digests.push((site, digests)),
            Some(SambaReport::Unreadable(reason)) => checks.push(Check::bad(
                "samba",
                format!("{name}: {site} cannot read Samba's files: {reason}"),
                remedy!("repair that on each node of {site}"),
            )),
            None => checks.push(Check::weak(
                "samba",
                format!("{name}: {site} has reported no Samba server"),
                remedy!(
                    "at {site}: {}",
                    Tierce::ClusterAddService(&"NAME", &"ocf:tierce:ctdb", &name)
                ),
            )),
        }
    }
    let is_holder = |site: &str| ticket.site.as_deref() == Some(site);
    site_digests.sort_by_key(|(site, _)| !is_holder(site));
    let Some(((first, reference), others)) = site_digests.split_first() else { return checks };
    for (site, digests) in others {
        // Without a holder, it is unknown which site has the valid databases.
        let direction = if is_holder(first) {
            format!("from {first} to {site}")
        } else {
            "from the site that served last".to_owned()
        };
        let before = checks.len();
        checks.extend(differing_sections(reference, digests).into_iter().map(|part| {
            let next = if let DigestSource::Databases(files, _) = part.source {
                remedy!("copy {} {direction}: docs/how-to/samba.md, step 5", files.join(", "))
            } else {
                remedy!("make smb.conf equal; at both: testparm -s --option=clustering=no")
            };
            Check::bad(
                "samba",
                format!("{name}: {first} and {site} differ in {}", part.description),
                next,
            )
        }));
        if lacks_sid(reference) && lacks_sid(digests) {
            let message =
                format!("{name}: {first} and {site} report no SID, so no database is compared");
            checks.push(Check::weak(
                "samba",
                message,
                remedy!("start Samba on all nodes of one site"),
            ));
        } else if checks.len() == before {
            let same =
                format!("{name}: {first} and {site} have the same SID, users, ids and shares");
            checks.push(Check::good("samba", same));
        }
    }
    checks
}

#[cfg(test)]
mod tests {
    use tierce_agent::samba::EMPTY_SECTION_DIGEST;
    use tierce_api::check::Grade;

    use super::*;

    #[test]
    fn mismatch_advises_copy_from_holder_and_missing_report_is_weak() {
        let mut ticket = TicketView { site: Some("b".into()), ..TicketView::default() };
        assert!(check_digests_match_across_sites(&ticket, &["a", "b"]).is_empty());
        let sid = |digest| SambaReport::Digests(vec![1, 1, 1, 1, digest, 1, 1]);
        let mut publish = |site: &str, report| {
            ticket.samba.insert(site.to_owned(), report);
            let [only] = check_digests_match_across_sites(&ticket, &["a", "b"]).try_into().unwrap();
            only
        };
        assert_eq!(publish("b", sid(1)).grade(), Grade::Weak);
        assert_eq!(publish("a", SambaReport::unreadable("why")).grade(), Grade::Bad);
        assert!(publish("a", sid(2)).remedy().starts_with("copy secrets.tdb from b to a"));
        assert_eq!(publish("a", sid(1)).grade(), Grade::Good);
        publish("a", sid(EMPTY_SECTION_DIGEST));
        assert_eq!(publish("b", sid(EMPTY_SECTION_DIGEST)).grade(), Grade::Weak);
    }
}
