//! Compares the digests that the sites have published of their Samba servers.

use tierce_agent::samba::{Source, differences, lacks_sid};
use tierce_api::check::Check;
use tierce_api::control::{SambaReport, TicketView};
use tierce_remedy::{Tierce, remedy};

/// Compares each site with the holder. Says nothing about a ticket without Samba.
pub(super) fn compare(ticket: &TicketView, sites: &[&str]) -> Vec<Check> {
    let (name, mut found, mut read) = (&ticket.name, Vec::new(), Vec::new());
    let published = |site: &str| ticket.samba.get(site);
    if sites.iter().all(|site| published(site).is_none()) {
        return found;
    }
    for &site in sites {
        match published(site) {
            Some(SambaReport::Digests(digests)) => read.push((site, digests)),
            Some(SambaReport::Unreadable(why)) => found.push(Check::bad(
                "samba",
                format!("{name}: {site} cannot read Samba's files: {why}"),
                remedy!("repair that on each node of {site}"),
            )),
            None => found.push(Check::weak(
                "samba",
                format!("{name}: {site} has reported no Samba server"),
                remedy!(
                    "at {site}: {}",
                    Tierce::ClusterAddService(&"NAME", &"ocf:tierce:ctdb", &name)
                ),
            )),
        }
    }
    let holds = |site: &str| ticket.site.as_deref() == Some(site);
    read.sort_by_key(|(site, _)| !holds(site));
    let Some(((first, model), others)) = read.split_first() else { return found };
    for (site, digests) in others {
        // Without a holder, nothing tells which site has the valid databases.
        let way = if holds(first) {
            format!("from {first} to {site}")
        } else {
            "from the site that served last".to_owned()
        };
        let before = found.len();
        found.extend(differences(model, digests).into_iter().map(|part| {
            let next = if let Source::Databases(files, _) = part.source {
                remedy!("copy {} {way}: docs/samba.md, step 5", files.join(", "))
            } else {
                remedy!("make smb.conf equal; at both: testparm -s --option=clustering=no")
            };
            Check::bad("samba", format!("{name}: {first} and {site} differ in {}", part.what), next)
        }));
        if lacks_sid(model) && lacks_sid(digests) {
            let what =
                format!("{name}: {first} and {site} report no SID, so no database is compared");
            found.push(Check::weak("samba", what, remedy!("start Samba on all nodes of one site")));
        } else if found.len() == before {
            let same =
                format!("{name}: {first} and {site} have the same SID, users, ids and shares");
            found.push(Check::good("samba", same));
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use tierce_agent::samba::EMPTY_DIGEST;
    use tierce_api::check::Grade;

    use super::*;

    #[test]
    fn databases_are_copied_from_the_holder_and_a_silent_site_is_never_good() {
        let mut ticket = TicketView { site: Some("b".into()), ..TicketView::default() };
        assert!(compare(&ticket, &["a", "b"]).is_empty());
        let sid = |digest| SambaReport::Digests(vec![1, 1, 1, 1, digest, 1, 1]);
        let mut publish = |site: &str, report| {
            ticket.samba.insert(site.to_owned(), report);
            let [only] = compare(&ticket, &["a", "b"]).try_into().unwrap();
            only
        };
        assert_eq!(publish("b", sid(1)).grade(), Grade::Weak);
        assert_eq!(publish("a", SambaReport::unreadable("why")).grade(), Grade::Bad);
        assert!(publish("a", sid(2)).remedy().starts_with("copy secrets.tdb from b to a"));
        assert_eq!(publish("a", sid(1)).grade(), Grade::Good);
        publish("a", sid(EMPTY_DIGEST));
        assert_eq!(publish("b", sid(EMPTY_DIGEST)).grade(), Grade::Weak);
    }
}
