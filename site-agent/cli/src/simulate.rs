//! `crm_simulate`: shows what a cluster would do with a CIB. It takes the options of Pacemaker's
//! program.
//!
//! The scheduler is a pure function. This module reads and writes the files, and reads the clock.

use std::ffi::OsString;
use std::path::Path;

use tierce_cib::schema::{Problem, SchemaVersion, Severity};
use tierce_cib::time::Moment;
use tierce_cib::xml::Document;
use tierce_remedy::{Diagnose, Diagnosis, Tierce, remedy};
use tierce_scheduler::simulate::{self, SimulationOutput, SimulationRequest, UsageError};

use crate::CliContext;
use crate::cib;
use crate::codes::{self, Exit};
use crate::failure::Failure;
use crate::local_time;

pub(crate) fn run(ctx: &CliContext, args: Vec<OsString>) -> Result<Exit, Failure> {
    let argv = args.into_iter().map(|w| w.to_string_lossy().into_owned());
    let request = match SimulationRequest::parse(argv) {
        Ok(request) => request,
        Err(UsageError::HelpRequested) => {
            ctx.out.print_line(&UsageError::HelpRequested.to_string())?;
            return Ok(Exit::Ok);
        }
        Err(usage) => {
            return Err(Failure::from_diagnosis(
                codes::USAGE,
                usage.diagnose(),
                remedy!("crm_simulate --help"),
            ));
        }
    };
    let invalid_cib = |input: &str, e: Diagnosis| {
        Failure::from_diagnosis(
            codes::INVALID_FILE,
            e.with_subject(input),
            Tierce::CibVerifyFile(&"FILE"),
        )
    };
    let (doc, input) = match request.cib_file.as_deref() {
        Some(input) => {
            let text =
                cib::file::read_text(Path::new(input)).map_err(|e| file_failure(input, &e))?;
            let doc = Document::parse(text)
                .map_err(|e| invalid_cib(input, Diagnosis::new(e.to_string())))?;
            (doc, input.to_owned())
        }
        None if request.in_place => {
            return Err(Failure::new(
                codes::USAGE,
                "--in-place would write what was only simulated over this node's CIB",
                "nothing was simulated",
                remedy!("crm_simulate --help"),
                remedy!("--save-output FILE keeps the result elsewhere"),
            ));
        }
        None => cib::load_from_env_or_node(ctx)?,
    };
    let input = input.as_str();
    if request.in_place && cib::file::is_compressed(Path::new(input)) {
        return Err(Failure::new(
            codes::USAGE,
            format!("{input} is packed, and --in-place writes text"),
            "nothing was simulated",
            remedy!("crm_simulate --help"),
            remedy!("--save-output FILE keeps the result elsewhere"),
        ));
    }
    validate_cib_schema(input, &doc)?;
    let outcome = simulate::simulate_document(doc, &request, current_local_time()?)
        .map_err(|e| invalid_cib(input, e.diagnose()))?;
    write_output_files(&request, input, &outcome)?;
    ctx.out.print(&outcome.stdout)?;
    Ok(if outcome.transition_failed { Exit::Unhealthy(codes::ERROR) } else { Exit::Ok })
}

pub(crate) fn current_local_time() -> Result<Moment, Failure> {
    local_time::now().ok_or_else(|| {
        let error = "the system clock is out of range";
        Failure::new(
            codes::ERROR,
            error,
            "nothing was simulated",
            remedy!("date"),
            remedy!("set the clock"),
        )
    })
}

/// Rejects a CIB that violates its declared schema, because the scheduler would misread it.
pub(crate) fn validate_cib_schema(input: &str, doc: &Document) -> Result<(), Failure> {
    // A CIB with an unknown schema cannot be checked, and is accepted.
    let Ok(schema) = SchemaVersion::from_document(doc) else { return Ok(()) };
    let errors: Vec<Problem> =
        schema.validate(doc).into_iter().filter(|p| p.severity == Severity::Error).collect();
    let Some(first) = errors.first() else { return Ok(()) };
    let more =
        if errors.len() > 1 { format!(", and {} more", errors.len() - 1) } else { String::new() };
    Err(Failure::new(
        codes::INVALID_FILE,
        format!("{input} is not valid by {schema}: {first}{more}"),
        "nothing was simulated",
        Tierce::CibVerifyFile(&input),
        remedy!("correct what is named there"),
    ))
}

fn write_output_files(
    request: &SimulationRequest,
    input: &str,
    outcome: &SimulationOutput,
) -> Result<(), Failure> {
    let in_place = (request.in_place && input != "-").then(|| input.to_owned());
    for (path, text) in [
        (&request.graph_file, &outcome.graph_xml),
        (&request.dot_file, &outcome.graph_dot),
        (&request.save_input_file, &outcome.input_cib),
        (&request.save_output_file, &outcome.output_cib),
        (&in_place, &outcome.output_cib),
    ] {
        if let Some(path) = path {
            std::fs::write(path, text).map_err(|e| file_failure(path, &e))?;
        }
    }
    Ok(())
}

fn file_failure(path: &str, error: &std::io::Error) -> Failure {
    Failure::new(
        codes::NOT_FOUND,
        format!("{path}: {error}"),
        "nothing was simulated",
        remedy!("ls -l {path}"),
        remedy!("name a file that can be read, or a place that can be written"),
    )
}
