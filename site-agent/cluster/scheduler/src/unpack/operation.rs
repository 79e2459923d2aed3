//! Resolves an operation's timeout and `on-fail` policy from the configuration.

use tierce_cib::nvset::NvPairs;
use tierce_cib::rules::{RuleContext, RuleOperation};
use tierce_cib::values;
use tierce_cib::xml::Element;

use crate::action::Task;
use crate::arena::RscIx;
use crate::facts::Facts;
use crate::model::{OnFail, OpConfig, Role};

/// The effective options of an operation, with `op_defaults` applied.
#[derive(Debug, Clone)]
pub(crate) struct OpOptions<'a> {
    pub on_fail: OnFail,
    pub timeout_ms: u64,
    /// False if `timeout_ms` is only a fallback: 20 s, or for a probe the timeout of a monitor
    /// `op`.
    pub has_explicit_timeout: bool,
    pub start_delay_ms: u64,
    /// The `op` element, if the operation is configured.
    pub xml: Option<Element<'a>>,
}

impl<'a> Facts<'a> {
    pub(crate) fn find_op_config(
        &self,
        rsc: RscIx,
        name: &str,
        interval: u64,
        include_disabled: bool,
    ) -> Option<&OpConfig<'a>> {
        self.rscs[rsc].ops.iter().find(|o| {
            o.name == name && o.interval_ms == interval && (include_disabled || o.enabled)
        })
    }

    /// The timeout defaults to 20 s. A probe without its own `op` falls back to the timeout of the
    /// most frequent monitor.
    pub(crate) fn effective_op_options(
        &self,
        rsc: RscIx,
        name: &str,
        interval: u64,
    ) -> OpOptions<'a> {
        let config = self.find_op_config(rsc, name, interval, true);
        let task = Task::from_operation_name(name);
        let probe = task == Task::Monitor && interval == 0;
        let xml = config.map(|c| c.xml).or_else(|| {
            let ops = &self.rscs[rsc].ops;
            let monitors =
                ops.iter().filter(|o| o.task == Task::Monitor && o.enabled && o.interval_ms > 0);
            if probe { monitors.min_by_key(|o| o.interval_ms).map(|o| o.xml) } else { None }
        });
        let meta = self.op_meta_attributes(rsc, name, interval, if probe { None } else { xml });
        let mut timeout = meta.get("timeout").and_then(values::parse_duration_ms).unwrap_or(20_000);
        if probe
            && meta.get("timeout").is_none()
            && let Some(value) = xml.and_then(|x| x.attr("timeout"))
        {
            timeout = values::parse_duration_ms(value).unwrap_or(20_000);
        }
        // A probe takes `on-fail` from its own `op`, but never from a recurring monitor.
        let probe_meta = config
            .filter(|c| probe && c.enabled)
            .map(|c| self.op_meta_attributes(rsc, name, interval, Some(c.xml)));
        let on_fail =
            self.resolve_on_fail(rsc, task, interval, probe_meta.as_ref().unwrap_or(&meta));
        OpOptions {
            on_fail,
            timeout_ms: timeout,
            has_explicit_timeout: meta.get("timeout").is_some(),
            start_delay_ms: meta
                .get("start-delay")
                .and_then(values::parse_duration_ms)
                .unwrap_or(0),
            xml: config.map(|c| c.xml),
        }
    }

    fn op_meta_attributes(
        &self,
        rsc: RscIx,
        name: &str,
        interval: u64,
        xml: Option<Element<'a>>,
    ) -> NvPairs<'a> {
        let mut meta = NvPairs::default();
        let context = RuleContext {
            agent: Some(self.rscs[rsc].agent_spec()),
            operation: Some(RuleOperation { name, interval_ms: interval }),
            ..self.rule_context()
        };
        if let Some(op) = xml {
            for (name, value) in op.attrs() {
                meta.insert_if_absent(name, value);
            }
        }
        // Each owner is resolved by itself, so that a `#default` in `op_defaults` cannot remove
        // the operation's own timeout.
        for owner in [xml, self.op_defaults].into_iter().flatten() {
            let pairs = NvPairs::from_element(owner, "meta_attributes", &self.id_index, &context);
            for (name, value) in pairs.iter() {
                meta.insert_if_absent(name, value);
            }
        }
        meta
    }

    /// A failure with an explicit `on-fail=block` never expires. An administrator must clear it.
    pub(super) fn has_explicit_on_fail_block(&self, rsc: RscIx, name: &str, interval: u64) -> bool {
        let config = self.find_op_config(rsc, name, interval, true);
        config.is_some_and(|op| op.xml.attr("on-fail") == Some("block"))
    }

    fn resolve_on_fail(&self, rsc: RscIx, task: Task, interval: u64, meta: &NvPairs<'a>) -> OnFail {
        let r = &self.rscs[rsc];
        let configured = meta.get("on-fail").or_else(|| meta.get("on_fail"));
        let remote = r.remote_node.is_some() && r.agent == "remote";
        let value = match (task, configured) {
            (Task::Demote, None) => self.promoted_monitor_on_fail(rsc),
            (_, Some("demote")) if !self.allows_on_fail_demote(rsc, task, meta) => None,
            // A value that is invalid for this operation falls back to the default.
            (Task::Stop, Some("stop" | "standby")) => None,
            (_, Some("restart-container")) if r.container.is_none() => None,
            (_, value) => value,
        };
        match value {
            Some("fence") if self.is_fencing_enabled() => return OnFail::Fence,
            Some("fence" | "stop") => return OnFail::Stop,
            Some("block") => return OnFail::Block,
            Some("standby") => return OnFail::Standby,
            Some("ignore" | "nothing") => return OnFail::Ignore,
            Some("migrate") => return OnFail::Ban,
            Some("restart") => return OnFail::Restart,
            Some("restart-container") => return OnFail::RestartContainer,
            Some("demote") => return OnFail::Demote,
            _ => {}
        }
        if remote && !(task == Task::Monitor && interval == 0) && r.container.is_none() {
            return if task == Task::Start { OnFail::Restart } else { OnFail::ResetRemote };
        }
        match task {
            _ if r.container.is_some() => OnFail::RestartContainer,
            Task::Stop if self.is_fencing_enabled() => OnFail::Fence,
            Task::Stop => OnFail::Block,
            _ => OnFail::Restart,
        }
    }

    /// `on-fail="demote"` is valid only for a promotion, and for a recurring monitor of the
    /// promoted role.
    fn allows_on_fail_demote(&self, rsc: RscIx, task: Task, meta: &NvPairs<'a>) -> bool {
        if !self.is_in_promotable_clone(rsc) {
            return false;
        }
        task == Task::Promote
            || (task == Task::Monitor
                && meta.get("role").and_then(Role::parse) == Some(Role::Promoted)
                && meta.get("interval").and_then(values::parse_duration_ms).unwrap_or(0) > 0)
    }

    fn promoted_monitor_on_fail(&self, rsc: RscIx) -> Option<&'a str> {
        self.rscs[rsc]
            .ops
            .iter()
            .filter(|o| {
                o.task == Task::Monitor
                    && o.enabled
                    && o.interval_ms > 0
                    && o.role == Some(Role::Promoted)
            })
            .find_map(|o| super::resources::op_attribute(self, o.xml, "on-fail"))
            .filter(|w| *w != "demote")
    }
}
