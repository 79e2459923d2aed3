//! Checks agent.toml for unprotected resources, together with this machine and its CIB (C5).

use std::process::Command;

use tierce_api::control::Regrant;
use tierce_api::finding::Finding;
use tierce_cib::xml::Document;
use tierce_cluster::concerns::Manager;
use tierce_cluster::inventory::assess;
use tierce_config::{Config, Diagnostic, Level, SiteKind};
use tierce_containment::Error as KernelError;
use tierce_executor::protection::{Assessment, missing_bpf_remedy};
use tierce_remedy::remedy;
use tierce_sys::process::Runner;

use crate::codes;
use crate::failure::Failure;
use crate::limits::CIB_QUERY;

/// Returns what [`tierce_config::check`] leaves out. It skips a cluster that does not answer.
pub(crate) fn check_protection(config: &Config) -> Vec<Diagnostic> {
    let mut assessments = live_cib(config)
        .map(|(cib, manager)| assess(&cib, manager, &config.protection_policies()))
        .unwrap_or_default();
    let warnings = assessments.iter().filter_map(Assessment::warning);
    let mut found: Vec<_> = warnings.map(|finding| diagnostic(Level::Warning, finding)).collect();
    assessments.extend(config.tickets.iter().map(|ticket| config.assess(ticket)));
    let missing = assessments.iter().filter_map(Assessment::missing_choice);
    found.extend(missing.map(|finding| diagnostic(Level::Error, finding)));
    let mut resources = assessments.iter().flat_map(|assessment| &assessment.inventory.resources);
    if tierce_containment::lacks_bpf() {
        found.extend(missing_bpf(config));
    } else if resources.any(|resource| resource.containment.is_contained())
        && let Err(error) = tierce_containment::probe()
    {
        found.push(Diagnostic {
            // The agent may have more rights than this command.
            level: if matches!(error, KernelError::NotRoot) { Level::Info } else { Level::Warning },
            what: format!("no cgroup contains the resources here: {error}"),
            place: "[[ticket]]".to_owned(),
            line: None,
            next: "see docs/containment.md".to_owned(),
        });
    }
    found
}

/// Warns if this machine forbids `bpf`, and a takeover waits for no proof.
pub(crate) fn missing_bpf(config: &Config) -> Option<Diagnostic> {
    let may_lapse = |ticket| config.protection_policy(ticket).regrant == Regrant::Lapse;
    (config.tickets.iter().any(may_lapse) && tierce_containment::lacks_bpf()).then(|| Diagnostic {
        level: Level::Warning,
        what: "Tierce may not call bpf here, so a service can run at two sites if agent and guard \
               both hang"
            .to_owned(),
        place: "[[ticket]]".to_owned(),
        line: None,
        next: missing_bpf_remedy().into(),
    })
}

/// Turns the first error of [`check_protection`] into the failure of a command.
pub(crate) fn require_choice(found: &[Diagnostic]) -> Result<(), Failure> {
    let Some(error) = found.iter().find(|one| one.level == Level::Error) else { return Ok(()) };
    Err(Failure::new(
        codes::CONFIG,
        error.what.clone(),
        "with this file, the site takes no grant of that ticket",
        remedy!("docs/containment.md"),
        remedy!("{}", error.next),
    ))
}

fn diagnostic(level: Level, Finding { ticket, text, next, .. }: Finding) -> Diagnostic {
    let place = format!("[[ticket]] {}", ticket.unwrap_or_default());
    Diagnostic { level, what: text, place, line: None, next: next.into() }
}

fn live_cib(config: &Config) -> Option<(Document, Manager)> {
    match config.site_kind() {
        SiteKind::Standalone => None,
        SiteKind::Nodes(socket) => Some((crate::node::cib(&socket).ok()?, Manager::Tierce)),
        SiteKind::Pacemaker { .. } => {
            let runner = Runner::foreground(CIB_QUERY);
            let output = runner.blocking_output(Command::new("cibadmin").arg("--query")).ok()?;
            Some((
                Document::parse(String::from_utf8(output.stdout).ok()?).ok()?,
                Manager::Pacemaker,
            ))
        }
    }
}
