//! Finds configurations that require fencing but have no way to fence.
//!
//! Such a cluster never starts anything, and nothing else points to the cause: no constraint is
//! wrong, and the scheduler's plan is simply empty. `verify` therefore lists this problem first.

use crate::ids::IdIndex;
use crate::rules::RuleContext;
use crate::schema::{Problem, ProblemKind};
use crate::values;
use crate::views::options::ClusterOptions;
use crate::xml::{Document, Element};

const NO_FENCE_DEVICE_MESSAGE: &str =
    "fencing is enabled and there is no fence device: nothing is started, moved or stopped";

/// Returns a problem if fencing is enabled but there is neither a fence device nor a watchdog.
pub fn check_fencing_is_possible(doc: &Document) -> Option<Problem> {
    let configuration = doc.root().child("configuration")?;
    let section = configuration.child("crm_config").unwrap_or(configuration);
    let ids = IdIndex::new(doc);
    let options = ClusterOptions::from_document(doc, &ids, &RuleContext::default());
    let is_enabled = |name: &str| values::is_true(options.get(name));
    let resources = configuration.child("resources")?.descendants();
    let primitives = resources.filter(|element| element.name() == "primitive");
    let has_device =
        primitives.filter_map(|p| agent_class(p, &ids)).any(|class| class == "stonith");
    if !is_enabled("fencing-enabled") || is_enabled("have-watchdog") || has_device {
        return None;
    }
    let hint =
        "add a device of class stonith, or set stonith-enabled=false if the nodes share nothing";
    Some(Problem {
        kind: ProblemKind::NoFenceDevice,
        ..Problem::new(section, NO_FENCE_DEVICE_MESSAGE, hint)
    })
}

fn agent_class<'a>(primitive: Element<'a>, ids: &IdIndex<'a>) -> Option<&'a str> {
    let template =
        || ids.get_by_element_name_and_id("template", primitive.attr("template")?)?.attr("class");
    primitive.attr("class").or_else(template)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reports_missing_device(options: &str, resources: &str) -> bool {
        let text = format!(
            "<cib><configuration><crm_config><cluster_property_set \
             id='o'>{options}</cluster_property_set></crm_config>
             <resources>{resources}</resources></configuration></cib>"
        );
        check_fencing_is_possible(&Document::parse(text).unwrap()).is_some()
    }

    #[test]
    fn enabled_fencing_requires_device_or_watchdog() {
        assert!(reports_missing_device("", "<primitive id='a' class='ocf'/>"));
        assert!(!reports_missing_device(
            "",
            "<group id='g'><primitive id='f' class='stonith'/></group>"
        ));
        assert!(!reports_missing_device(
            "",
            "<template id='t' class='stonith'/><primitive id='f' template='t'/>"
        ));
        assert!(!reports_missing_device("<nvpair name='stonith-enabled' value='false'/>", ""));
        assert!(!reports_missing_device("<nvpair name='have-watchdog' value='true'/>", ""));
    }
}
