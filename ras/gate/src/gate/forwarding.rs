//! Installs the rules that only `ShutPolicy::Forward` needs.
//!
//! They have their own transaction, so that the rest of the gate works without connection tracking.

use std::net::IpAddr;

use super::{Gate, GateError, ShutPolicy};
use crate::intent::IntentStore;
use crate::ruleset::{FORWARDING_RULE_COUNT, TableFamily, is_forwarding_rule};

impl Gate {
    pub(super) fn enable_forwarding(&mut self) -> Result<(), GateError> {
        match self.retry_after_repair(|gate| gate.ensure_forwarding_rules().map(drop)) {
            // The kernel reports an unknown expression in the same way as a missing table.
            Err(GateError::TableMissing) if self.has_all_rules(TableFamily::Inet)? => {
                Err(GateError::NoConntrack)
            }
            result => result,
        }
    }

    /// Returns the addresses whose rules were missing.
    pub(super) fn repair_forwarding(
        &mut self,
        intents: &IntentStore,
    ) -> Result<Vec<IpAddr>, GateError> {
        let mut forwarded = intents.read_all();
        forwarded.retain(|_, intent| intent.shut_policy == ShutPolicy::Forward);
        if forwarded.is_empty() {
            return Ok(Vec::new());
        }
        match self.ensure_forwarding_rules() {
            Ok(true) => Ok(forwarded.into_keys().collect()),
            // A missing `nft_ct` must not fail a renewal. The empty chain lets nothing out.
            Ok(false) | Err(GateError::TableMissing) => Ok(Vec::new()),
            Err(error) => Err(error),
        }
    }

    /// Returns true if the rules were missing.
    fn ensure_forwarding_rules(&mut self) -> Result<bool, GateError> {
        if self.count_rules(TableFamily::Inet, is_forwarding_rule)? == FORWARDING_RULE_COUNT {
            return Ok(false);
        }
        self.commit_batch("set up forwarding", |batch| {
            batch.replace_forwarding_rules();
        })?;
        Ok(true)
    }
}
