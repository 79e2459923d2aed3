//! What a site tells the other sites about its configuration.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use tierce_cluster::observation::definitions::{DefinitionsByTicket, ResourceDefinition};
use tierce_config::{Config, TicketConfig};

use crate::report::is_harmless_parameter;

/// For the agents that only set an endpoint: the parameter that names it, and its kind. They get
/// the same key as the tables of `agent.toml`, so that sites of different kinds can be compared.
const ENDPOINT_AGENTS: [(&str, &str, &str); 7] = [
    ("ocf:heartbeat:IPaddr", "ip", "address"),
    ("ocf:heartbeat:IPaddr2", "ip", "address"),
    ("ocf:heartbeat:IPv6addr", "ipv6addr", "address"),
    ("ocf:tierce:vip", "ip", "address"),
    ("ocf:tierce:bgp", "prefix", "route"),
    ("ocf:tierce:ospf", "prefix", "route"),
    ("ocf:tierce:dns", "hostname", "name"),
];
/// Ends the key that only a disabled resource or endpoint has.
pub(crate) const DISABLED_KEY_SUFFIX: &str = ".target-role";
/// Stands for `[ticket.data]` in a CIB.
const PRIMARY_AGENT: &str = "ocf:tierce:primary";

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum SettingValue {
    Plain(String),
    /// The value may be a secret. It has no digest, from which another site could guess it.
    Hidden,
}

impl SettingValue {
    fn plain(text: &str) -> Self {
        Self::Plain(text.to_owned())
    }

    pub(super) fn to_display_text(&self) -> String {
        match self {
            Self::Plain(text) => text.clone(),
            Self::Hidden => "(hidden)".to_owned(),
        }
    }
}

/// Keyed by full keys, such as `ticket.web.resource.files.device`.
pub(super) type Settings = BTreeMap<String, SettingValue>;

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct SiteDescription {
    pub(super) shared: Settings,
    /// Keyed by ticket name. A ticket under which nothing runs has no entry.
    pub(super) services: BTreeMap<String, Settings>,
    pub(super) accepted_keys: Vec<String>,
}

impl SiteDescription {
    pub(super) fn new(config: &Config, cib: &DefinitionsByTicket) -> Self {
        let shared = config.shared_settings().into_iter();
        let services = config.tickets.iter().map(|ticket| {
            let definitions = cib.get(&ticket.name).map_or(&[][..], Vec::as_slice);
            (ticket.name.clone(), describe_service(ticket, definitions))
        });
        Self {
            shared: shared.map(|(key, value)| (key, SettingValue::Plain(value))).collect(),
            services: services.filter(|(_, settings)| !settings.is_empty()).collect(),
            accepted_keys: config.accept_differences.clone(),
        }
    }
}

fn describe_service(ticket: &TicketConfig, cib: &[ResourceDefinition]) -> Settings {
    let mut endpoints = Vec::new();
    endpoints.extend(ticket.addresses.iter().map(|address| ("address", address.ip.to_string())));
    endpoints.extend(ticket.routes().iter().map(|route| ("route", route.prefix().to_string())));
    endpoints.extend(ticket.dns.iter().map(|dns| ("name", dns.name.clone())));
    let mut disabled_endpoints = Vec::new();
    let mut settings = Settings::new();
    let mut insert =
        |key: String, value| settings.insert(format!("ticket.{}.{key}", ticket.name), value);
    let in_file = ticket.resources.iter().map(|resource| ResourceDefinition {
        id: resource.id.clone(),
        agent: resource.agent.clone(),
        params: resource.params.clone(),
        is_disabled: false,
    });
    for ResourceDefinition { id, agent, params, is_disabled } in in_file.chain(cib.iter().cloned())
    {
        let endpoint = ENDPOINT_AGENTS.iter().find(|(name, ..)| *name == agent);
        if let Some((values, kind)) =
            endpoint.and_then(|(_, p, kind)| params.get(*p).zip(Some(*kind)))
        {
            let values = values.split([' ', ',']).filter(|value| !value.is_empty());
            let list = if is_disabled { &mut disabled_endpoints } else { &mut endpoints };
            list.extend(values.map(|value| (kind, value.to_owned())));
            continue;
        }
        if is_disabled {
            insert(format!("resource.{id}{DISABLED_KEY_SUFFIX}"), SettingValue::plain("Stopped"));
        }
        if agent == PRIMARY_AGENT {
            continue;
        }
        for (name, value) in params {
            let is_harmless = is_harmless_parameter(&name, &value);
            let value = if is_harmless { SettingValue::Plain(value) } else { SettingValue::Hidden };
            insert(format!("resource.{id}.{name}"), value);
        }
        insert(format!("resource.{id}"), SettingValue::Plain(agent));
    }
    for entry in endpoints.iter().chain(&disabled_endpoints) {
        let (kind, endpoint) = entry;
        let endpoint = match endpoint.parse::<std::net::IpAddr>() {
            Ok(ip) => ip.to_string(),
            Err(_) => endpoint.trim_end_matches('.').to_ascii_lowercase(),
        };
        insert(format!("{kind}.{endpoint}"), SettingValue::plain("present"));
        if !endpoints.contains(entry) {
            insert(
                format!("{kind}.{endpoint}{DISABLED_KEY_SUFFIX}"),
                SettingValue::plain("Stopped"),
            );
        }
    }
    if let Some(lend) = &ticket.lend {
        insert("lend.seats".to_owned(), SettingValue::Plain(lend.seats().to_string()));
        insert("lend.on-demand".to_owned(), SettingValue::Plain(lend.is_on_demand().to_string()));
    }
    if let Some(data) = &ticket.data {
        insert("data.driver".to_owned(), SettingValue::Plain(data.driver.to_string()));
    }
    settings
}
