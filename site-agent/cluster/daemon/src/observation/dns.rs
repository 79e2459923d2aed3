//! Finds the `ocf:tierce:dns` resources in a site's CIB. They are stopped at a standby, so the
//! site's agent tests their names for them.

use std::collections::BTreeMap;

use tierce_cib::views::ticket_deps::{resources_with_meta_attribute, ticket_dependencies};
use tierce_cib::xml::{Document, Element};

/// The parameters of one resource that have a value, by name.
pub type DnsParameters = BTreeMap<String, String>;

/// Leaves out disabled resources, and those whose parameters depend on rules or references.
pub fn dns_resources_by_ticket(doc: &Document) -> BTreeMap<String, Vec<DnsParameters>> {
    let elements = doc.root().child("configuration").into_iter().flat_map(Element::descendants);
    let is_dns =
        |e: &Element<'_>| (e.attr("provider"), e.attr("type")) == (Some("tierce"), Some("dns"));
    let resources: Vec<_> = elements.filter(is_dns).collect();
    let mut by_ticket: BTreeMap<String, Vec<DnsParameters>> = BTreeMap::new();
    if resources.is_empty() {
        return by_ticket;
    }
    let dependencies = ticket_dependencies(doc);
    let disabled =
        resources_with_meta_attribute(doc, "target-role", |r| r.eq_ignore_ascii_case("stopped"));
    for resource in resources {
        let id = resource.id().filter(|id| !disabled.contains(id));
        let Some(dependency) = id.and_then(|id| dependencies.get(id)) else { continue };
        let Some(parameters) = read_literal_parameters(resource) else { continue };
        for ticket in dependency.loss_effect_by_ticket.keys() {
            by_ticket.entry((*ticket).to_owned()).or_default().push(parameters.clone());
        }
    }
    by_ticket
}

fn read_literal_parameters(resource: Element<'_>) -> Option<DnsParameters> {
    let mut parameters = DnsParameters::new();
    for set in resource.children().filter(|child| child.name() == "instance_attributes") {
        if set.attr("id-ref").is_some() {
            return None;
        }
        // A rule or a reference has no name, and ends the search.
        for pair in set.children() {
            let (name, value) = (pair.attr("name")?, pair.attr("value").unwrap_or_default().trim());
            if !value.is_empty() {
                parameters.entry(name.to_owned()).or_insert_with(|| value.to_owned());
            }
        }
    }
    Some(parameters)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_enabled_resources_with_literal_parameters_and_a_ticket_are_found() {
        let dns = |id: &str, set: &str, meta: &str| {
            format!(
                "<primitive id='{id}' class='ocf' provider='tierce' type='dns'>\
                 <instance_attributes id='{id}-i'>{set}\
                 <nvpair id='{id}-h' name='hostname' value='{id}.test'/></instance_attributes>\
                 <meta_attributes id='{id}-m'>{meta}</meta_attributes></primitive>"
            )
        };
        let grouped = dns("www", "", "")
            + &dns("ruled", "<rule id='r'/>", "")
            + &dns("off", "", "<nvpair id='t' name='target-role' value='Stopped'/>");
        let cib = format!(
            "<cib><configuration><resources><group id='g'>{grouped}</group>{}</resources>\
             <constraints><rsc_ticket id='c' rsc='g' ticket='web'/></constraints>\
             </configuration></cib>",
            dns("free", "", "")
        );
        let parameters = DnsParameters::from([("hostname".into(), "www.test".into())]);
        let found = dns_resources_by_ticket(&Document::parse(&cib).unwrap());
        assert_eq!(found, BTreeMap::from([("web".to_owned(), vec![parameters])]));
    }
}
