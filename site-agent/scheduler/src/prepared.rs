//! A cluster that was read once and is planned again whenever a ticket changes.
//!
//! Reading a CIB is most of a pass: its text, its resources, the history of each on each node.
//! Nothing of that depends on tickets, which are the first thing that constraints ask for. So what
//! was read is kept, and a change of a ticket begins there. The plan is the same, byte for byte, as
//! of the CIB with that ticket changed.
//!
//! What was read holds for one moment: it is read anew when the CIB changes, and when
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

    /// Changes a ticket: whether this site has it, and whether it is put aside.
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
            let needs = Needs { start, promote, position };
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
