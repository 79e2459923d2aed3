//! Records why an ordering has changed an action.

use crate::action::{ActionCause, ConstraintRef, flag};
use crate::actions::Transition;
use crate::arena::ActIx;

impl Transition<'_> {
    pub(super) fn record_reason_on_later_action(&mut self, first: ActIx, then: ActIx, bit: u32) {
        let text = match bit {
            flag::UNRUNNABLE_FIRST_BLOCKS => {
                format!("unrunnable {}", self.format_resource_and_task(first))
            }
            flag::FIRST_IMPLIES_THEN => {
                format!("required {}", self.format_resource_and_task(first))
            }
            _ => return,
        };
        let same_resource = self.actions[first].rsc == self.actions[then].rsc;
        if !same_resource && self.actions[then].reason.is_none() {
            self.actions[then].reason = Some(text);
            self.actions[then].cause = Some(self.ordering_cause(first));
        }
    }

    pub(super) fn record_reason_on_earlier_action(&mut self, first: ActIx, then: ActIx, bit: u32) {
        if bit == flag::THEN_IMPLIES_FIRST && self.actions[first].reason.is_none() {
            let text = format!("required {}", self.format_resource_and_task(then));
            if self.actions[first].rsc != self.actions[then].rsc {
                self.actions[first].reason = Some(text);
                self.actions[first].cause = Some(self.ordering_cause(then));
            }
        }
    }

    pub(super) fn ordering_cause(&self, by: ActIx) -> ActionCause {
        ActionCause {
            action: by,
            constraint: self.current_order_constraint.map(ConstraintRef::Order),
        }
    }

    pub(in crate::order) fn format_resource_and_task(&self, ix: ActIx) -> String {
        let a = &self.actions[ix];
        match a.rsc {
            Some(rsc) => format!("{} {}", self.rscs[rsc].id, a.task.as_str()),
            None => a.key.to_string(),
        }
    }
}
