//! Asks the data drivers what cannot work with this machine's stores.

use tierce_config::{Config, Diagnostic, DiagnosticLevel};

use super::driver::DataDriver;
use crate::limits::DRIVER_ACTION_TIMEOUT;

/// Each problem of a store is an error. A store that cannot be examined yields only a warning,
/// because the file may be meant for another machine. Must not run inside an async runtime.
pub fn check_data_stores(config: &Config) -> Vec<Diagnostic> {
    let mut diagnostics = Vec::new();
    for ticket in &config.tickets {
        let data = ticket.data.as_ref().filter(|data| data.local_copy_name(config).is_some());
        let Some(data) = data else { continue };
        let diagnostic = |level, message, hint: &str| Diagnostic {
            level,
            message,
            location: format!("[[ticket]] {}, data", ticket.name),
            line: None,
            hint: hint.to_owned(),
        };
        match find_problems(&DataDriver::new(config, &ticket.name, data)) {
            Ok(problems) => diagnostics.extend(problems.into_iter().map(|problem| {
                diagnostic(DiagnosticLevel::Error, problem, "check each copy's machine")
            })),
            Err(error) => diagnostics.push(diagnostic(
                DiagnosticLevel::Warning,
                format!("the database was not examined: {error}"),
                "check as root, on the machine that has it",
            )),
        }
    }
    diagnostics
}

fn find_problems(driver: &DataDriver) -> Result<Vec<String>, Box<dyn std::error::Error>> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    Ok(runtime.block_on(driver.check(DRIVER_ACTION_TIMEOUT))?)
}
