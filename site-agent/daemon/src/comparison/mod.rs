//! Compares the configurations of the sites, key by key (Y4, decision 0088).
//!
//! Each site sends a description of itself straight to the other sites. It holds no secret, and no
//! digest of one. A description changes nothing at the site that receives it.

mod description;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use tierce_api::differences::{DifferenceKind, DifferenceSide, DifferenceView};
use tierce_cluster::observation::definitions::DefinitionsByTicket;
use tierce_config::Config;
use tierce_member::MAX_DESCRIPTION_BYTES;
use tierce_sys::task::spawn_blocking;
use tierce_ticket::ids::MemberName;
use tokio::time::Instant;

pub(crate) use self::description::DISABLED_KEY_SUFFIX;
use self::description::{SettingValue, Settings, SiteDescription};
use crate::limits::{DESCRIPTION_RESEND_INTERVAL, MAX_REPORTED_DIFFERENCES};
use crate::shared::{AgentContext, SiteComparison};

struct PublishedDescription {
    config: Arc<Config>,
    cib: Arc<DefinitionsByTicket>,
    text: Arc<str>,
    sent_at: Instant,
}

#[derive(Default)]
pub(crate) struct SiteComparer {
    published: Option<PublishedDescription>,
    compared: BTreeMap<MemberName, Arc<str>>,
}

impl SiteComparer {
    /// Publishes this site's description and updates `AgentState::site_comparison`. Does little
    /// unless an input has changed.
    pub(crate) async fn poll(
        &mut self,
        shared: &AgentContext,
        config: &Arc<Config>,
        cib: &Arc<DefinitionsByTicket>,
    ) {
        let known = self.published.as_ref();
        let text = match known.filter(|p| Arc::ptr_eq(&p.config, config) && p.cib == *cib) {
            Some(known) if known.sent_at.elapsed() < DESCRIPTION_RESEND_INTERVAL => None,
            Some(known) => Some(known.text.clone()),
            None => {
                let (config, cib) = (config.clone(), cib.clone());
                spawn_blocking(move || describe_site(&config, &cib)).await.ok()
            }
        };
        if let Some(text) = text {
            shared.member.publish_description(text.clone()).await;
            let (config, cib, sent_at) = (config.clone(), cib.clone(), Instant::now());
            self.published = Some(PublishedDescription { config, cib, text, sent_at });
        }
        let descriptions = shared.member.descriptions_by_site().await;
        if descriptions != self.compared {
            self.compared.clone_from(&descriptions);
            if let Ok(comparison) = spawn_blocking(move || compare_sites(&descriptions)).await {
                shared.state().site_comparison = Arc::new(comparison);
            }
        }
    }
}

/// Returns an empty text if the description is too large. The site is not compared then.
fn describe_site(config: &Config, cib: &DefinitionsByTicket) -> Arc<str> {
    // No ticket takes fewer bytes, so this spares a site with very many tickets the work.
    let may_fit = config.tickets.len() < MAX_DESCRIPTION_BYTES / 256;
    let text = may_fit.then(|| serde_json::to_string(&SiteDescription::new(config, cib)).ok());
    text.flatten().filter(|text| text.len() <= MAX_DESCRIPTION_BYTES).unwrap_or_default().into()
}

fn compare_sites(descriptions: &BTreeMap<MemberName, Arc<str>>) -> SiteComparison {
    let parse = |(site, text): (&MemberName, &Arc<str>)| {
        Some((site.to_string(), serde_json::from_str::<SiteDescription>(text).ok()?))
    };
    let sites: Vec<_> = descriptions.iter().filter_map(parse).collect();
    let mut differences = Vec::new();
    for (index, (site, ours)) in sites.iter().enumerate() {
        for (other, theirs) in &sites[index + 1..] {
            let mut compare = |ticket: Option<&String>, settings: [&Settings; 2]| {
                for key in differing_keys(settings) {
                    let mut accepted = ours.accepted_keys.iter().chain(&theirs.accepted_keys);
                    let kind = match ticket {
                        None => DifferenceKind::Shared,
                        Some(_) if accepted.any(|a| is_within(key, a)) => DifferenceKind::Accepted,
                        Some(_) => DifferenceKind::Service,
                    };
                    let side = |site: &String, settings: &Settings| DifferenceSide {
                        site: Some(site.clone()),
                        value: settings.get(key).map(SettingValue::to_display_text),
                    };
                    let sides = [side(site, settings[0]), side(other, settings[1])];
                    let (key, ticket) = (key.to_owned(), ticket.cloned());
                    differences.push(DifferenceView { kind, key, ticket, sides });
                }
            };
            compare(None, [&ours.shared, &theirs.shared]);
            // A site that runs nothing under a ticket has a finding of its own.
            for (ticket, service) in &ours.services {
                if let Some(counterpart) = theirs.services.get(ticket) {
                    compare(Some(ticket), [service, counterpart]);
                }
            }
        }
    }
    differences.sort_by_key(|difference| difference.kind);
    differences.truncate(MAX_REPORTED_DIFFERENCES);
    SiteComparison { sites: sites.into_iter().map(|(site, _)| site).collect(), differences }
}

fn is_within(key: &str, parent: &str) -> bool {
    key.strip_prefix(parent).is_some_and(|rest| rest.is_empty() || rest.starts_with('.'))
}

/// Leaves out the keys of a ticket or resource that one side lacks altogether.
fn differing_keys([ours, theirs]: [&Settings; 2]) -> Vec<&str> {
    let is_one_sided = |key: &str| ours.contains_key(key) != theirs.contains_key(key);
    let has_one_sided_parent =
        |key: &str| key.match_indices('.').any(|(i, _)| is_one_sided(&key[..i]));
    let keys: BTreeSet<&str> = ours.keys().chain(theirs.keys()).map(String::as_str).collect();
    let differs = |key: &&str| ours.get(*key) != theirs.get(*key) && !has_one_sided_parent(key);
    keys.into_iter().filter(differs).collect()
}

#[cfg(test)]
mod tests {
    use tierce_cib::xml::Document;
    use tierce_cluster::observation::definitions::resource_definitions_by_ticket;

    use super::*;

    fn describe(top: &str, ticket: &str, primitives: &str) -> Arc<str> {
        let file = format!(
            "tenant = 't'\nsite = 'paris'\n{top}\nmember = []\n[[ticket]]\nname = 'web'\n{ticket}"
        );
        let cib = format!(
            "<cib><configuration><resources><group id='g'>{primitives}</group></resources>\
             <constraints><rsc_ticket id='c' rsc='g' ticket='web'/></constraints>\
             </configuration></cib>"
        );
        let cib = resource_definitions_by_ticket(&Document::parse(&cib).unwrap());
        describe_site(&tierce_config::parse_toml(&file, "a".as_ref()).unwrap(), &cib)
    }

    #[test]
    fn disabled_address_differs_in_target_role_only_if_both_sites_have_it() {
        let enabled = "<primitive id='ip' class='ocf' provider='heartbeat' type='IPaddr2'>
            <instance_attributes id='i'><nvpair id='a' name='ip' value='192.0.2.1'/>
            </instance_attributes><meta_attributes id='m'>
            <nvpair id='r' name='target-role' value='Started'/></meta_attributes></primitive>";
        for (ip, expected) in [("192.0.2.1", true), ("192.0.2.2", false)] {
            let descriptions = BTreeMap::from([
                ("paris".parse().unwrap(), describe("", "", &enabled.replace("192.0.2.1", ip))),
                ("rome".parse().unwrap(), describe("", "", &enabled.replace("Started", "Stopped"))),
            ]);
            let differences = compare_sites(&descriptions).differences;
            assert_eq!(differences.iter().any(|d| d.key.ends_with(DISABLED_KEY_SUFFIX)), expected);
        }
    }

    fn primitive(id: &str, agent: &str, name: &str, value: &str) -> String {
        format!(
            "<primitive id='{id}' class='ocf' provider='heartbeat' type='{agent}'>\
             <instance_attributes id='{id}-i'><nvpair id='{id}-n' name='{name}' value='{value}'/>\
             </instance_attributes></primitive>"
        )
    }

    fn compare(paris: Arc<str>, rome: Arc<str>) -> Vec<String> {
        let sites = [("paris".parse().unwrap(), paris), ("rome".parse().unwrap(), rome)];
        let differences = compare_sites(&BTreeMap::from(sites)).differences;
        differences.iter().map(|d| format!("{:?}: {d}", d.kind)).collect()
    }

    #[test]
    fn same_service_in_a_file_and_in_a_cib_has_no_difference() {
        let in_file = "address = { ip = '10.0.0.9' }\nresource = [{ id = 'db', \
                       agent = 'ocf:heartbeat:mysql', params = { test_passwd = 'sesame' } }]";
        let in_cib = primitive("vip", "IPaddr2", "ip", "10.0.0.9")
            + &primitive("db", "mysql", "test_passwd", "sesame");
        assert_eq!(compare(describe("", in_file, ""), describe("", "", &in_cib)), [""; 0]);
    }

    #[test]
    fn description_does_not_depend_on_a_secret() {
        for (name, prefix) in [("test_passwd", ""), ("unknown", ""), ("device", "//u:@h/")] {
            let [first, second] = ["sesame", "other"].map(|secret| {
                describe("", "", &primitive("db", "mysql", name, &format!("{prefix}{secret}")))
            });
            assert!(first == second && first.contains(name), "{first}");
        }
    }

    #[test]
    fn differing_keys_are_named_without_secrets_and_can_be_accepted() {
        let paris = primitive("vip", "IPaddr2", "ip", "10.0.0.9")
            + &primitive("db", "mysql", "test_passwd", "sesame")
            + &primitive("fs", "Filesystem", "device", "/dev/sdb");
        let rome = primitive("vip", "IPaddr2", "ip", "10.0.0.8")
            + &primitive("db", "mysql", "datadir", "/srv");
        let accept = "accept-differences = ['ticket.web.address', 'ticket.web.mode']";
        let paris = describe("", "mode = 'auto'\n[[ticket]]\nname = 'db'", &paris);
        assert!(!paris.contains("sesame"), "{paris}");
        assert_eq!(
            compare(paris, describe(accept, "", &rome)),
            [
                "Shared: ticket.db is present at paris and missing at rome",
                "Shared: ticket.web.mode is auto at paris and manual at rome",
                "Service: ticket.web.resource.db.datadir is missing at paris and /srv at rome",
                "Service: ticket.web.resource.db.test_passwd is (hidden) at paris and missing at \
                 rome",
                "Service: ticket.web.resource.fs is ocf:heartbeat:Filesystem at paris and missing \
                 at rome",
                "Accepted: ticket.web.address.10.0.0.8 is missing at paris and present at rome",
                "Accepted: ticket.web.address.10.0.0.9 is present at paris and missing at rome",
            ]
        );
    }
}
