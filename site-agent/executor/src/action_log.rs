//! Logs the results of resource actions, so that all kinds of site use the same words and fields.

/// A finished action on a resource.
#[derive(Clone, Copy, Debug)]
pub struct ActionLogEntry<'a> {
    /// The OCF name of the action, such as `start`.
    pub action: &'a str,
    /// The resource's id in the configuration.
    pub resource: &'a str,
    /// The machine that ran the action.
    pub node: &'a str,
    /// `None` in a cluster, where a resource can depend on any number of tickets.
    pub ticket: Option<&'a str>,
    pub duration_ms: u64,
}

impl ActionLogEntry<'_> {
    /// Logs the action if it has changed the resource's state. `reason` says why it ran.
    pub fn log_success(self, reason: &str) {
        let Self { action, resource, node, ticket, duration_ms } = self;
        let change = match action {
            "start" => "started",
            "stop" => "stopped",
            "promote" => "promoted",
            "demote" => "demoted",
            "migrate_from" => "migrated",
            "reload" | "reload-agent" => "reloaded",
            _ => return,
        };
        tracing::info!(resource, node, ticket, duration_ms, reason, "resource {change}");
    }

    /// Logs an error. `reason` says what went wrong.
    pub fn log_failure(self, reason: &str) {
        let Self { action, resource, node, ticket, duration_ms } = self;
        tracing::error!(resource, node, ticket, duration_ms, reason, "resource {action} failed");
    }

    /// Logs an error with the meaning of an OCF exit code. `detail` may be empty.
    pub fn log_failure_with_exit_code(self, code: i32, detail: &str) {
        let separator = if detail.is_empty() { "" } else { ": " };
        self.log_failure(&format!("{}{separator}{detail}", crate::Status::from_ocf_code(code)));
    }

    /// Warns that the action was interrupted, which leaves the resource's state unknown.
    pub fn log_cancellation(self) {
        let Self { action, resource, node, ticket, duration_ms } = self;
        tracing::warn!(resource, node, ticket, duration_ms, "resource {action} cancelled");
    }
}
