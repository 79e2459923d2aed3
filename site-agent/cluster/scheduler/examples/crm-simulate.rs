//! A standalone `crm_simulate` for scheduler development. Local time is always UTC.

use std::io::{self, Read as _};
use std::process::ExitCode;
use std::time::{SystemTime, UNIX_EPOCH};

use tierce_cib::time::Moment;
use tierce_scheduler::simulate::{self, SimulationRequest, UsageError};

fn main() -> ExitCode {
    let request = match SimulationRequest::parse(std::env::args().skip(1)) {
        Ok(request) => request,
        Err(UsageError::HelpRequested) => {
            println!("{}", UsageError::HelpRequested);
            return ExitCode::SUCCESS;
        }
        Err(usage) => {
            eprintln!("error: {usage}");
            return ExitCode::from(64);
        }
    };
    match run_simulation(&request) {
        Ok(failed) => ExitCode::from(u8::from(failed)),
        Err(message) => {
            eprintln!("error: {message}");
            ExitCode::from(1)
        }
    }
}

#[derive(Debug, thiserror::Error)]
enum SimulateError {
    #[error("{path}: {source}")]
    File { path: String, source: io::Error },
    #[error("the clock is out of range")]
    ClockOutOfRange,
    #[error(transparent)]
    Scheduler(#[from] tierce_scheduler::Error),
}

fn file_error(path: &str) -> impl FnOnce(io::Error) -> SimulateError {
    move |source| SimulateError::File { path: path.to_owned(), source }
}

/// Returns true if an action of the transition failed.
fn run_simulation(request: &SimulationRequest) -> Result<bool, SimulateError> {
    let input = request.cib_file.as_deref().unwrap_or("-");
    let mut text = String::new();
    if input == "-" {
        io::stdin().read_to_string(&mut text).map_err(file_error(input))?;
    } else {
        text = std::fs::read_to_string(input).map_err(file_error(input))?;
    }
    let seconds =
        SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |d| d.as_secs().cast_signed());
    let clock = Moment::from_epoch_seconds(seconds, 0).ok_or(SimulateError::ClockOutOfRange)?;
    let outcome = simulate::simulate_xml(text, request, clock)?;
    let write = |path: &Option<String>, text: &str| match path {
        Some(path) => std::fs::write(path, text).map_err(file_error(path)),
        None => Ok(()),
    };
    write(&request.graph_file, &outcome.graph_xml)?;
    write(&request.dot_file, &outcome.graph_dot)?;
    write(&request.save_input_file, &outcome.input_cib)?;
    write(&request.save_output_file, &outcome.output_cib)?;
    if request.in_place {
        std::fs::write(input, &outcome.output_cib).map_err(file_error(input))?;
    }
    print!("{}", outcome.stdout);
    Ok(outcome.transition_failed)
}
