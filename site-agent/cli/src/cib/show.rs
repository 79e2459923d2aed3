//! `tierce cib show`: prints a whole CIB, one section, or the matches of an XPath query.

use clap::{ArgGroup, Args};
use serde_json::json;
use tierce_cib::xml::{Document, Element};
use tierce_cib::xpath::{Query, QueryMatch};
use tierce_remedy::{Tierce, remedy};

use super::{CibSource, graph, inspect};
use crate::CliContext;
use crate::codes::{self, Exit};
use crate::failure::Failure;

/// The arguments of `tierce cib show`.
#[derive(Clone, Debug, Args)]
#[command(group(ArgGroup::new("part").args(["section", "xpath", "resources", "graph"])))]
pub(crate) struct ShowArgs {
    #[command(flatten)]
    source: CibSource,
    /// Print only this section, such as configuration, status, resources, constraints, nodes or
    /// crm_config.
    #[arg(long, value_name = "NAME")]
    section: Option<String>,
    /// Print only what this query matches, such as /cib/status or //nvpair[@name='x']/@value.
    #[arg(long, value_name = "XPATH")]
    xpath: Option<String>,
    /// List the resources with their agents and operations.
    #[arg(long)]
    resources: bool,
    /// Print the resources and constraints as a graph for Graphviz (dot).
    #[arg(long)]
    graph: bool,
}

pub(super) fn run(ctx: &CliContext, args: &ShowArgs) -> Result<Exit, Failure> {
    if args.resources {
        return inspect::print_resources(ctx, &args.source);
    } else if args.graph {
        return graph::run(ctx, &args.source);
    }
    let (doc, name) = args.source.load_without_upgrade(ctx)?;
    if let Some(xpath) = &args.xpath {
        return print_xpath_matches(ctx, &doc, &name, xpath);
    }
    let Some(section) = &args.section else {
        if ctx.out.is_machine_readable() {
            ctx.out.print_serialized(&json!({ "xml": doc.to_xml() }))?;
        } else {
            ctx.out.print(&doc.to_xml())?;
        }
        return Ok(Exit::Ok);
    };
    let root = doc.root();
    let configuration = root.child("configuration");
    let parents = [Some(root), configuration];
    let sections: Vec<Element<'_>> =
        parents.into_iter().flatten().flat_map(Element::children).collect();
    if let Some(element) = sections.iter().find(|element| element.name() == section) {
        return print_matches(ctx, &[QueryMatch::Element(*element)]);
    }
    let known: Vec<&str> = sections.iter().map(|element| element.name()).collect();
    Err(Failure::new(
        codes::NOT_FOUND,
        format!("{name} has no section {section}"),
        "nothing was shown",
        Tierce::CibShow,
        remedy!("one of: {}", known.join(", ")),
    ))
}

fn print_xpath_matches(
    ctx: &CliContext,
    doc: &Document,
    name: &str,
    xpath: &str,
) -> Result<Exit, Failure> {
    let query = Query::parse(xpath).map_err(|e| {
        Failure::new(
            codes::USAGE,
            e.to_string(),
            "nothing was shown",
            Tierce::CibShowHelp,
            remedy!("xmllint --xpath for everything else"),
        )
    })?;
    let found = query.evaluate(doc.root());
    if found.is_empty() {
        return Err(Failure::new(
            codes::NOT_FOUND,
            format!("{xpath} finds nothing in {name}"),
            "nothing was shown",
            Tierce::CibShow,
            remedy!("try a broader query: //NAME finds every element of a name"),
        ));
    }
    print_matches(ctx, &found)
}

fn print_matches(ctx: &CliContext, found: &[QueryMatch<'_>]) -> Result<Exit, Failure> {
    if ctx.out.is_machine_readable() {
        let found: Vec<_> = found
            .iter()
            .map(|found| match found {
                QueryMatch::Element(element) => json!({
                    "element": element.name(),
                    "id": element.id(),
                    "line": element.line(),
                    "xml": element.to_xml(),
                }),
                QueryMatch::AttributeValue(value) => json!({ "value": value }),
            })
            .collect();
        ctx.out.print_serialized(&json!({ "found": found }))?;
        return Ok(Exit::Ok);
    }
    let mut text = String::new();
    for found in found {
        match found {
            QueryMatch::Element(element) => text.push_str(&element.to_xml()),
            QueryMatch::AttributeValue(value) => {
                text.push_str(&crate::format::escape_controls(value));
            }
        }
        text.push('\n');
    }
    ctx.out.print(&text)?;
    Ok(Exit::Ok)
}
