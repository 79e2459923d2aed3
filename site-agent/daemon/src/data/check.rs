//! Asks the data drivers what cannot work with this machine's stores.

use tierce_config::{Config, DataConfig, Diagnostic, DiagnosticLevel};

use super::driver::DataDriver;
use crate::limits::DRIVER_ACTION_TIMEOUT;

/// Each problem of a store is an error. A store that cannot be examined yields only a warning,
/// because the file may be meant for another machine. Must not run inside an async runtime.
pub fn check_data_stores(config: &Config) -> Vec<Diagnostic> {
    check_selected_stores(config, |_| true)
}

/// Like [`check_data_stores`], but only for DRBD.
pub fn check_drbd(config: &Config) -> Vec<Diagnostic> {
    check_selected_stores(config, DataConfig::is_drbd)
}

/// A script or a unit can use DRBD without naming it in the file.
fn unmanaged_drbd_warning(config: &Config) -> Option<Diagnostic> {
    let is_in_use = std::fs::read_to_string("/proc/drbd").ok()?.contains(" ro:");
    let is_managed = config.tickets.iter().flat_map(|t| &t.data).any(|data| data.may_manage_drbd());
    (is_in_use && !is_managed && config.cluster.is_none()).then(|| Diagnostic {
        level: DiagnosticLevel::Warning,
        message: "this machine runs DRBD, but no ticket would keep a stale disk from taking over"
            .to_owned(),
        location: "[[ticket]]".to_owned(),
        line: None,
        hint: tierce_executor::protection::USE_DRBD_DRIVER_HINT.to_owned(),
    })
}

fn check_selected_stores(config: &Config, is_selected: fn(&DataConfig) -> bool) -> Vec<Diagnostic> {
    let mut diagnostics = Vec::from_iter(unmanaged_drbd_warning(config));
    for ticket in &config.tickets {
        let data = ticket.data.as_ref();
        let data = data.filter(|data| is_selected(data) && data.local_copy_name(config).is_some());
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
