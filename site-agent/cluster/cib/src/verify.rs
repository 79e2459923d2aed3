//! Runs the configuration checks that need only the document, for the `verify` and `push` commands.

use crate::fencing;
use crate::ids::IdIndex;
use crate::lint;
use crate::order_cycles;
use crate::refs;
use crate::schema::{Problem, ProblemKind, SchemaError, SchemaVersion, Severity};
use crate::upgrade::{UpgradedCib, upgrade};
use crate::xml::Document;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VerifyReport {
    pub schema: SchemaVersion,
    /// The obsolete schema that the document declares, if it had to be upgraded for the check.
    pub upgraded_from_schema: Option<String>,
    /// Sorted by line, except that a missing fence device comes first and the warnings of a schema
    /// upgrade come last.
    pub problems: Vec<Problem>,
}

impl VerifyReport {
    /// The errors for which a site refuses the configuration. A missing fence device does not
    /// block, because the operator may add the device in the next change.
    pub fn blocking_errors(&self) -> impl Iterator<Item = &Problem> {
        let errors = self.problems.iter().filter(|problem| problem.severity == Severity::Error);
        errors.filter(|problem| problem.kind != ProblemKind::NoFenceDevice)
    }

    /// Warnings and a missing fence device do not make a configuration invalid.
    pub fn is_valid(&self) -> bool {
        self.blocking_errors().next().is_none()
    }
}

/// Checks a document against its declared schema, then its references, orderings and values. A
/// document with an obsolete schema is upgraded first, as it is whenever it is loaded.
///
/// # Errors
///
/// Fails if the root is not `<cib>`, or if `validate-with` is missing, `none` or unknown.
pub fn verify(doc: &Document) -> Result<VerifyReport, SchemaError> {
    let schema = match SchemaVersion::from_document(doc) {
        Err(SchemaError::TooOld(old_schema)) => return Ok(upgrade_and_verify(doc, old_schema)),
        declared => declared?,
    };
    let ids = IdIndex::new(doc);
    let mut problems = refs::check_references(doc, &ids);
    // The schema check also reports dangling references. Drop those duplicates, because
    // `check_references` gives more detail.
    let is_duplicate = |problem: &Problem| {
        let same = |other: &Problem| {
            other.line == problem.line
                && other.element_label == problem.element_label
                && other.kind == problem.kind
        };
        matches!(problem.kind, ProblemKind::InvalidReference(_)) && problems.iter().any(same)
    };
    let schema_problems: Vec<Problem> =
        schema.validate(doc).into_iter().filter(|problem| !is_duplicate(problem)).collect();
    problems.extend(schema_problems);
    problems.extend(order_cycles::find_cycle_warnings(doc, &ids));
    problems.extend(lint::find_invalid_values(doc));
    problems.sort();
    // A missing fence device prevents all starts, so it is reported first.
    problems.splice(0..0, fencing::check_fencing_is_possible(doc));
    Ok(VerifyReport { schema, upgraded_from_schema: None, problems })
}

fn upgrade_and_verify(doc: &Document, old_schema: String) -> VerifyReport {
    let report = upgrade(doc).and_then(|UpgradedCib { doc, warnings: upgrade_warnings }| {
        let mut report = verify(&doc).map_err(|_| Vec::new())?;
        report.problems.extend(upgrade_warnings);
        Ok(report)
    });
    let failure_report = |problems| VerifyReport {
        schema: SchemaVersion::OLDEST_VALIDATABLE,
        upgraded_from_schema: None,
        problems,
    };
    VerifyReport { upgraded_from_schema: Some(old_schema), ..report.unwrap_or_else(failure_report) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bad_reference_is_reported_once_after_missing_fence_device() {
        let doc = Document::parse(
            "<cib validate-with='pacemaker-3.9' admin_epoch='0' epoch='1' num_updates='0'>
<configuration><crm_config/><nodes><node id='1' uname='n'/></nodes>
<resources><primitive id='web' class='lsb' type='x'/></resources>
<constraints><rsc_location id='l' rsc='wed' node='n' score='1'/>
<rsc_location id='m' rsc='web' node='gone' score='1'/></constraints></configuration></cib>",
        )
        .unwrap();
        let report = verify(&doc).unwrap();
        let messages: Vec<String> = report.problems.iter().map(ToString::to_string).collect();
        assert_eq!(messages.len(), 3, "{messages:#?}");
        assert!(messages[0].contains("there is no fence device"), "{messages:#?}");
        assert!(messages[1].contains("did you mean web?") && !report.is_valid(), "{messages:#?}");
        assert_eq!(report.problems[2].severity, Severity::Warning);
    }

    #[test]
    fn old_schema_is_upgraded_before_verification() {
        let verify_with = |resources: &str| {
            let text = format!(
                "<cib validate-with='pacemaker-1.2' admin_epoch='0' epoch='1' num_updates='0'>
<configuration><crm_config><cluster_property_set id='o'><nvpair id='e' \
                 name='expected-quorum-votes' value='2'/>
</cluster_property_set></crm_config><nodes><node id='1' uname='n' type='normal'/></nodes>
<resources>{resources}</resources><constraints/></configuration></cib>"
            );
            verify(&Document::parse(text).unwrap()).unwrap()
        };
        let report = verify_with("");
        assert!(
            report.is_valid() && report.upgraded_from_schema.as_deref() == Some("pacemaker-1.2")
        );
        assert!(report.problems[1].message.contains("expected-quorum-votes"), "{report:?}");
        assert!(!verify_with("<primitive id='a' class='ocf' type='x'/>").is_valid());
    }
}
