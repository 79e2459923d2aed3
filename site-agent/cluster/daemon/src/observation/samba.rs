//! Finds the clustered Samba servers in a site's CIB.

use std::collections::BTreeMap;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};
use tierce_cib::xml::{Document, Element};

/// The path parameters of an `ocf:tierce:ctdb` resource.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SambaPaths {
    /// The directory that contains `ctdb.conf`.
    pub config_dir: PathBuf,
    pub smb_conf: PathBuf,
}

/// Maps each ticket to the paths of the CTDB resource that depends on it through an `rsc_ticket`
/// constraint.
pub(crate) fn samba_paths_by_ticket(doc: &Document) -> BTreeMap<String, SambaPaths> {
    let section = |name| doc.root().child("configuration")?.child(name);
    let children_of = |name| section(name).into_iter().flat_map(Element::children);
    let mut by_ticket = BTreeMap::new();
    for top in children_of("resources") {
        let is_ctdb = |e: &Element<'_>| {
            (e.attr("provider"), e.attr("type")) == (Some("tierce"), Some("ctdb"))
        };
        let Some(ctdb) = top.descendants().find(is_ctdb) else { continue };
        let path = |name, default| {
            let pair = ctdb.descendants().find(|pair| pair.attr("name") == Some(name));
            PathBuf::from(pair.and_then(|pair| pair.attr("value")).unwrap_or(default))
        };
        let server = SambaPaths {
            config_dir: path("config_dir", "/etc/ctdb"),
            smb_conf: path("smb_conf", "/etc/samba/smb.conf"),
        };
        let constraints = children_of("constraints").filter(|constraint| {
            let mut named =
                constraint.descendants().map(Element::id).chain([constraint.attr("rsc")]);
            named.any(|id| id == top.id() || id == ctdb.id())
        });
        by_ticket.extend(constraints.filter_map(|constraint| {
            Some((constraint.attr("ticket")?.to_owned(), server.clone()))
        }));
    }
    by_ticket
}
