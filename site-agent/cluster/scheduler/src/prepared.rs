//! A cluster that is read once and planned again whenever a ticket changes.
//!
//! Reading the CIB takes most of the time of a pass, and its result does not depend on tickets.
//! `Prepared` keeps that result and runs only the later stages. The plan is the same, byte for
//! byte, as the plan for a CIB with that ticket changed.
//!
//! The result holds for one moment. Read the CIB again when it changes, and when
//! [`Plan::look_again`] says so.

use std::borrow::Cow;
use std::collections::BTreeMap;

use tierce_cib::time::Moment;
use tierce_cib::xml::Document;

use crate::Error;
use crate::action::Task;
use crate::constraints;
use crate::model::Ticket;
use crate::plan::{Plan, decide, make_ready};
use crate::unpack::{self, Cluster};

/// The tickets that a resource needs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Needs {
    /// To run.
    pub start: Vec<String>,
    /// To be promoted.
    pub promote: Vec<String>,
    /// Its position in the configuration.
    pub position: u64,
    /// The full name of its agent, such as `systemd:nginx`. Empty for a collective.
    pub agent: String,
}

/// See the module.
pub struct Prepared<'a> {
    cluster: Cluster<'a>,
}

impl<'a> Prepared<'a> {
    /// Reads a CIB at a moment. What the configuration only implies is written into the document.
    pub fn read(doc: &'a mut Document, now: Moment) -> Result<Self, Error> {
        make_ready(doc)?;
        Ok(Self { cluster: unpack::unpack(doc, now)? })
    }

    /// Changes a ticket: whether this site has it, and whether it is on standby.
    pub fn set_ticket(&mut self, name: &str, granted: bool, standby: bool) {
        self.cluster.tickets.insert(Cow::Owned(name.to_owned()), Ticket { granted, standby });
    }

    /// What each configured resource needs, by the names that its operations can have.
    pub fn needs(self) -> BTreeMap<String, Needs> {
        let (c, mut status) = self.cluster.finish();
        let constraints = constraints::evaluate(&c, &mut status);
        let mut all = BTreeMap::new();
        for (position, rsc) in (0..).zip(c.rscs.keys()).filter(|(_, r)| !status[*r].removed) {
            let [start, promote] =
                [Task::Start, Task::Promote].map(|t| constraints.tickets_for(&c, Some(rsc), t));
            let mut agent = vec![c.rscs[rsc].class, c.rscs[rsc].provider, c.rscs[rsc].agent];
            agent.retain(|part| !part.is_empty());
            let needs = Needs { start, promote, position, agent: agent.join(":") };
            if c.anonymous(rsc) {
                all.insert(c.rscs[rsc].base.to_owned(), needs.clone());
            }
            all.insert(c.rscs[rsc].id.clone(), needs);
        }
        all
    }

    /// The plan for the tickets as they are now.
    pub fn plan(&self) -> Result<Plan<'a>, Error> {
        decide(self.cluster.clone())
    }
}
