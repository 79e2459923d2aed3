//! Turns the `rsc_ticket` constraints of a CIB into tickets, and works out how long their resources
//! take to stop.

use std::path::PathBuf;

use clap::Args;
use tierce_cib::ids::IdIndex;
use tierce_cib::support::{Support, UnsupportedUse, find_unsupported};
use tierce_cib::views::constraints::{
    Constraint, ConstraintSpec, ConstraintTarget, parse_constraints, tag_members,
};
use tierce_cib::views::resources::{Resource, top_level_resources};
use tierce_cib::views::teardown::{TicketTeardown, ticket_teardowns};
use tierce_cib::xml::{Document, Element};
use tierce_config::DiagnosticLevel::{Info, Warning};
use tierce_config::Span;
use tierce_ticket::ids::TicketName;
use tierce_ticket::timing::{Profile, format_exact_duration};

use super::config_writer::ConfigWriter;
use super::{
    Conversion, ConversionNote, OutputArgs, profile_parser, suggest_timing_for_stop_budget,
};
use crate::CliContext;
use crate::cib::load_file;
use crate::codes::Exit;
use crate::failure::Failure;

/// Arguments of `tierce config import cib`.
#[derive(Clone, Debug, Args)]
pub(crate) struct CibArgs {
    /// A saved CIB (cibadmin --query), or - for standard input.
    #[arg(value_name = "FILE")]
    file: PathBuf,
    /// The lease times to assume [default: any profile that leaves enough time to stop].
    #[arg(long, value_name = "PROFILE", value_parser = profile_parser())]
    profile: Option<String>,
    #[command(flatten)]
    output: OutputArgs,
}

pub(super) fn run(ctx: &CliContext, args: &CibArgs) -> Result<Exit, Failure> {
    convert_ticket_constraints(&load_file(&args.file)?, args.profile.as_deref())
        .write_output(ctx, args.output.to.as_deref())
}

fn convert_ticket_constraints(doc: &Document, profile: Option<&str>) -> Conversion {
    let ids = IdIndex::new(doc);
    let all_resources = top_level_resources(doc, &ids);
    let mut conversion = Conversion::default();
    for Constraint { element, spec: constraint_spec } in &parse_constraints(doc, &ids) {
        let ConstraintSpec::Ticket { target: subject, ticket, loss_policy } = constraint_spec
        else {
            continue;
        };
        let names = constrained_resources(subject, &all_resources, &ids);
        let (level, policy) = match loss_policy.unwrap_or("stop") {
            "freeze" => (
                Warning,
                "loss-policy freeze: it keeps running without the ticket, and another site may \
                 run it, too",
            ),
            "fence" => {
                (Info, "loss-policy fence: its nodes are fenced; that stays in the constraint")
            }
            "demote" => (Info, "loss-policy demote: it is demoted; that stays in the constraint"),
            _ => (Info, "loss-policy stop: it is stopped; that stays in the constraint"),
        };
        let message = format!("{ticket}: {} depends on it; {policy}", names.join(", "));
        let (line, id) = (element.line() as usize, element.id().unwrap_or_default());
        conversion.notes.push(ConversionNote::new(line, id, level, message));
    }
    let mut output = ConfigWriter::default();
    for (
        name,
        TicketTeardown {
            top_level_ids: resources,
            max_duration: time,
            has_ordering_cycle: has_order_cycle,
        },
    ) in ticket_teardowns(doc)
    {
        let mut add_note =
            |level, message| conversion.notes.push(ConversionNote::new(None, name, level, message));
        if let Err(e) = name.parse::<TicketName>() {
            add_note(Warning, format!("left out: {}; use {}", e.reason, e.allowed));
            continue;
        }
        let derivation = if has_order_cycle {
            "the sum of all its stops and demotions, because the order constraints form a cycle"
        } else {
            "the longest chain of stops and demotions, counting a missing or zero timeout as 20 s"
        };
        let has_enough_time = |p: &Profile| p.timing().stop_budget >= time;
        let is_selected = |p: &Profile| profile.is_none_or(|word| word == p.as_str());
        let sufficient =
            Profile::GENERAL_PURPOSE.into_iter().filter(is_selected).find(has_enough_time);
        output.push_blank_line();
        output.push_line(&format!(
            "# stops with it: {}",
            crate::format::escape_controls(&resources.join(", "))
        ));
        output.push_line("[[ticket]]");
        output.push_toml_key("name", name);
        if time.is_zero() {
            add_note(Info, "no stop-budget: nothing stops or is demoted with it".to_owned());
            continue;
        }
        let stop_time = format_exact_duration(time);
        match sufficient {
            Some(sufficient) => {
                output.push_toml_key("stop-budget", Span(time).to_string());
                add_note(
                    Info,
                    format!(
                        "stop-budget: {stop_time}, {derivation}; the profile {sufficient} or a \
                         slower one allows it"
                    ),
                );
            }
            None => add_note(
                Warning,
                format!(
                    "no stop-budget: {stop_time}, {derivation}, is more than {} gives; slower \
                     stops are ended by force; lower the stop timeouts to what is needed, or: {}",
                    profile.map_or("any profile".to_owned(), |p| format!("the profile {p}")),
                    suggest_timing_for_stop_budget(time)
                ),
            ),
        }
    }
    if conversion.notes.is_empty() {
        let message = "nothing depends on a ticket: there is no rsc_ticket constraint";
        conversion.notes.push(ConversionNote::new(None, "rsc_ticket", Warning, message.to_owned()));
    }
    conversion.notes.extend(find_unsupported(doc).into_iter().map(note_unsupported_use));
    conversion.generated_text = output.into_string();
    conversion
}

fn note_unsupported_use(UnsupportedUse { support, problem }: UnsupportedUse) -> ConversionNote {
    let (level, message) = match support {
        Support::Refused => (Warning, format!("{}; {}", problem.message, problem.hint)),
        _ => (Info, problem.message),
    };
    ConversionNote::new(problem.line as usize, &problem.element_label, level, message)
}

/// Returns the ids of the top-level resources that are, or contain, a resource that the constraint
/// names directly, by tag or by template.
fn constrained_resources<'a>(
    subject: &ConstraintTarget<'a>,
    all_resources: &[Resource<'a>],
    ids: &IdIndex<'a>,
) -> Vec<&'a str> {
    let members: Vec<&str> = match subject {
        ConstraintTarget::Single(role) => vec![role.id],
        // Only location constraints can have a pattern, so this does not occur for a ticket
        // constraint.
        ConstraintTarget::Pattern(_) => Vec::new(),
        ConstraintTarget::Sets(sets) => {
            sets.iter().flat_map(|set| set.member_ids.clone()).collect()
        }
    };
    let members: Vec<&str> = members
        .into_iter()
        .flat_map(|id| tag_members(id, ids).unwrap_or_else(|| vec![id]))
        .collect();
    let is_member = |e: Element<'a>| {
        e.id().into_iter().chain(e.attr("template")).any(|id| members.contains(&id))
    };
    let contains_member =
        |r: &&Resource<'a>| is_member(r.element) || r.element.descendants().any(is_member);
    all_resources.iter().filter(contains_member).map(Resource::id).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn convert_sample_cib(stop: &str, constraints: &str, profile: Option<&str>) -> Conversion {
        let op = |id: &str| {
            format!(
                "<operations><op id='{id}-stop' name='stop' interval='0' \
                 timeout='{stop}'/></operations>"
            )
        };
        let primitive = |id: &str| {
            format!(
                "<primitive id='{id}' class='ocf' provider='heartbeat' type='Dummy'>{}</primitive>",
                op(id)
            )
        };
        let [a, b, c, d] = ["a", "b", "c", "d"].map(primitive);
        let text = format!(
            "<cib><configuration><resources><group id='g'>{a}{b}</group>{c}{d}</resources>
<constraints>{constraints}</constraints></configuration></cib>"
        );
        convert_ticket_constraints(&Document::parse(text).unwrap(), profile)
    }

    const GROUP_TICKET_CONSTRAINT: &str = "<rsc_ticket id='t' rsc='g' ticket='web'/>";

    #[test]
    fn stop_budget_sums_group_stop_timeouts() {
        let conversion = convert_sample_cib("3s", GROUP_TICKET_CONSTRAINT, None);
        insta::assert_snapshot!(conversion.generated_text, @r#"
        # stops with it: g
        [[ticket]]
        name = "web"
        stop-budget = "6s"
        "#);
        assert!(conversion.notes[0].message.contains("web: g depends on it; loss-policy stop"));
        assert!(
            conversion.notes[1].message.contains("the profile wan or a slower one"),
            "{conversion:?}"
        );
    }

    #[test]
    fn ordered_stops_add_up_and_colocated_stops_overlap() {
        let order = "<rsc_order id='o' first='g' then='c'/>";
        let colocation = "<rsc_colocation id='w' rsc='d' with-rsc='c' score='INFINITY'/>";
        let conversion = |extra: &str| {
            convert_sample_cib("3s", &format!("{GROUP_TICKET_CONSTRAINT}{extra}"), None)
                .generated_text
        };
        assert!(conversion(order).contains("g, c\n") && conversion(order).contains("\"9s\""));
        let all_resources = conversion(&format!("{order}{colocation}"));
        assert!(
            all_resources.contains("g, c, d\n") && all_resources.contains("\"9s\""),
            "{all_resources}"
        );
        let cycle = "<rsc_order id='p' first='c' then='g'/>";
        assert!(conversion(&format!("{order}{cycle}")).contains("\"9s\""));
    }

    #[test]
    fn stop_time_beyond_profile_warns_and_suggests_timing() {
        let long = convert_sample_cib("30s", GROUP_TICKET_CONSTRAINT, None);
        assert!(!long.generated_text.contains("stop-budget"), "{}", long.generated_text);
        let note = &long.notes[1];
        assert!(
            note.level == Warning && note.message.contains("timing = { promise = "),
            "{note:?}"
        );
        let fast = convert_sample_cib("3s", GROUP_TICKET_CONSTRAINT, Some("lan"));
        assert!(fast.notes[1].message.contains("--profile wan gives 8 s"), "{fast:?}");
    }

    #[test]
    fn refused_features_warn_and_name_the_alternative() {
        let doc = Document::parse("<cib remote-tls-port='1234'><configuration/></cib>").unwrap();
        let note = convert_ticket_constraints(&doc, None).notes.pop().unwrap();
        assert!(note.level == Warning && note.message.contains("remote-tls-port"), "{note:?}");
        assert!(note.message.contains("run Tierce beside it"), "{note:?}");
    }

    #[test]
    fn zero_stop_budget_is_never_written() {
        let zero = convert_sample_cib("0", "<rsc_ticket id='t' rsc='c' ticket='web'/>", None);
        assert!(zero.generated_text.contains("stop-budget = \"20s\""), "{}", zero.generated_text);
        assert!(zero.notes[1].message.contains("zero timeout as 20 s"), "{zero:?}");
        let promoted = "<rsc_ticket id='t' rsc='c' rsc-role='Promoted' ticket='web'/>";
        let conversion = convert_sample_cib("3s", promoted, None);
        assert!(
            !conversion.generated_text.contains("stop-budget")
                && conversion.notes[1].message.contains("nothing")
        );
    }

    #[test]
    fn freeze_policy_and_invalid_ticket_name_warn() {
        let freeze = "<rsc_ticket id='t' rsc='c' ticket='a b' loss-policy='freeze'/>";
        let conversion = convert_sample_cib("3s", freeze, None);
        assert!(conversion.notes.iter().all(|f| f.level == Warning), "{conversion:?}");
        assert!(conversion.notes[1].message.contains("left out"), "{conversion:?}");
    }
}
