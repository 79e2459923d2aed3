//! The steps for one outlet: describe → (find the plug) → (was it on?) → command → status check →
//! (does the plug exist?).
//!
//! The last step is needed because six of the shipped agents say "off" for a plug that their device
//! does not have. If a device can list its plugs, this plug must be on the list.

use std::sync::Arc;
use std::time::Instant;

use super::{Answer, Power};
use crate::description::Description;
use crate::device::Outlet;
use crate::failure::{Failure, FailureKind};
use crate::limits::{LOOK_PAUSE, RETRY_PAUSE, SETTLE};
use crate::request::Verb;
use crate::verdict::Reset;
use crate::worth::{Worth, needs_list};

/// What an outlet shall come to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Goal {
    Off,
    /// Like off. A device that cannot report the power state does the whole reboot itself.
    Restart,
    On,
    /// On, where nodes have to be let in again; nothing elsewhere. Whether this is the node itself.
    LetIn {
        here: bool,
    },
    Look,
    /// A non-maskable interrupt.
    Interrupt,
}

/// How an outlet's part ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum End {
    /// Seen off.
    Off,
    /// Seen on.
    On,
    /// "Done" or "off", and that proves nothing: why.
    Unproven(String),
    /// Let in or switched on, as asked.
    Done,
    Failed(Failure),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    Describe,
    Find,
    /// A status check before the first command, for agents that we do not know.
    Before,
    Order,
    /// An outlet that seems to be off is switched on for a moment, so that we can see it go off.
    Revive,
    Look,
    /// It says that it is off; does it exist?
    Certify,
    Rest {
        until: Instant,
        then_order: bool,
    },
}

#[derive(Debug)]
pub(crate) struct Work {
    pub(crate) outlet: Outlet,
    goal: Goal,
    stage: Stage,
    pub(crate) described: Option<Arc<Description>>,
    /// A question of the present stage is on its way.
    asked: bool,
    tries: u32,
    /// When the first order was given: all tries share its time.
    pub(crate) since: Option<Instant>,
    /// When the device said that it had obeyed.
    obeyed: Option<Instant>,
    /// Why the last command failed. A status check may still show that it worked.
    failure: Option<Failure>,
    /// The list was read for this node.
    found: bool,
    /// It was on when it was last looked at.
    was_on: bool,
    /// It went off by an order of this work, and was not seen on since.
    went_off: bool,
    revived: bool,
    /// The proof, if the node has reset itself.
    pub(crate) reset: Option<Reset>,
    pub(crate) end: Option<End>,
}

impl Work {
    pub(crate) fn new(outlet: Outlet, goal: Goal, described: Option<Arc<Description>>) -> Self {
        let mut work = Self {
            outlet,
            goal,
            stage: Stage::Describe,
            described,
            asked: false,
            tries: 0,
            since: None,
            obeyed: None,
            failure: None,
            found: false,
            was_on: false,
            went_off: false,
            revived: false,
            reset: None,
            end: None,
        };
        work.begin();
        work
    }

    fn can(&self, verb: Verb) -> bool {
        self.described.as_ref().is_some_and(|description| description.can(verb))
    }

    fn worth(&self) -> Worth {
        // An agent that declares a status check promises to say "off" only if the power is off.
        let looks = self.described.as_ref().is_some_and(|description| description.status_after);
        if looks { Worth::Knows } else { self.outlet.device.worth }
    }

    /// Whether the others of its level have to wait for it.
    pub(crate) fn holds_back(&self) -> bool {
        self.worth() == Worth::Gate && self.end != Some(End::Done)
    }

    /// Interprets an answer. If a gate fails, that means that it holds the level back.
    pub(crate) fn meaning(&self, answer: Answer) -> Answer {
        match answer {
            Answer::Failed(failure) if self.holds_back() && !failure.kind.is_final() => {
                Answer::Failed(Failure::new(FailureKind::HeldBack, failure.said))
            }
            answer => answer,
        }
    }

    /// Whether it can have the proof that its level needs.
    pub(crate) fn proves(&self) -> bool {
        self.worth().proves()
    }

    /// Whether it has sent a command whose failure leaves open what the device has done.
    pub(crate) fn may_have_obeyed(&self) -> bool {
        self.since.is_some() && !matches!(&self.end, Some(End::Failed(why)) if why.kind.is_final())
    }

    /// The order that leads to the goal.
    fn verb(&self) -> Verb {
        match self.goal {
            Goal::Restart if self.worth() == Worth::Resets => Verb::Reboot,
            Goal::Restart if !self.can(Verb::Status) && self.can(Verb::Reboot) && self.proves() => {
                Verb::Reboot
            }
            Goal::Off | Goal::Restart => Verb::Off,
            Goal::On | Goal::LetIn { .. } => Verb::On,
            Goal::Look => Verb::Status,
            Goal::Interrupt => Verb::Diag,
        }
    }

    fn begin(&mut self) {
        let takes_power = matches!(self.goal, Goal::Off | Goal::Restart);
        let has_a_part = match self.worth() {
            Worth::Gate => takes_power,
            Worth::Aside => !matches!(self.goal, Goal::Look | Goal::Interrupt),
            _ => true,
        };
        if !has_a_part {
            self.end = Some(End::Done);
            return;
        }
        let Some(description) = &self.described else { return };
        if let Goal::LetIn { here } = self.goal {
            if !description.cuts_off {
                self.end = Some(End::Done);
                return;
            }
            if description.on_target && !here {
                return self.fail(FailureKind::Refused, "only the node itself can do this");
            }
        }
        if !self.outlet.assigned && !self.can(Verb::List) {
            let said = "the device cannot list its plugs, and no node is assigned to it";
            return self.fail(FailureKind::NoSuchPlug, said);
        }
        if !self.can(self.verb()) {
            let said = format!("the agent has no action {}", self.verb());
            return self.fail(FailureKind::Unsupported, &said);
        }
        self.stage = match self.goal {
            _ if !self.outlet.assigned => Stage::Find,
            Goal::Look => Stage::Look,
            _ if takes_power && self.worth() == Worth::Unknown && self.can(Verb::Status) => {
                Stage::Before
            }
            _ => Stage::Order,
        };
    }

    fn fail(&mut self, kind: FailureKind, said: &str) {
        self.end = Some(End::Failed(Failure::new(kind, said)));
    }

    /// The next request to the device, if any. There is only one request at a time.
    pub(crate) fn next(&mut self, now: Instant) -> Option<Verb> {
        if self.asked || self.end.is_some() {
            return None;
        }
        if let Stage::Rest { until, then_order } = self.stage {
            if now < until {
                return None;
            }
            self.stage = if then_order { Stage::Order } else { Stage::Look };
        }
        self.asked = true;
        Some(match self.stage {
            Stage::Describe => Verb::Describe,
            Stage::Find | Stage::Certify => Verb::List,
            Stage::Order => {
                self.tries += 1;
                (self.obeyed, self.failure) = (None, None);
                self.since.get_or_insert(now);
                self.verb()
            }
            Stage::Before => Verb::Status,
            Stage::Revive => Verb::On,
            Stage::Look | Stage::Rest { .. } => {
                self.tries += u32::from(self.goal == Goal::Look);
                Verb::Status
            }
        })
    }

    /// The next request gets only a small part of the time, because a command must follow anyway.
    pub(crate) fn only_prepares(&self) -> bool {
        matches!(self.stage, Stage::Before | Stage::Revive)
    }

    /// When it wants to go on by itself.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        match self.stage {
            Stage::Rest { until, .. } if self.end.is_none() => Some(until),
            _ => None,
        }
    }

    pub(crate) fn hear(&mut self, now: Instant, answer: Answer) {
        self.asked = false;
        match (self.stage, answer) {
            (Stage::Describe, Answer::Described(description)) => {
                self.described = Some(description);
                self.begin();
            }
            (Stage::Find, Answer::Plugs(plugs)) => {
                if plugs.is_some_and(|plugs| has(&plugs, &self.outlet.plug)) {
                    (self.outlet.assigned, self.found) = (true, true);
                    self.begin();
                } else {
                    self.fail(FailureKind::NoSuchPlug, "the device does not list this node");
                }
            }
            (Stage::Certify, Answer::Plugs(plugs)) => {
                if plugs.is_none_or(|plugs| has(&plugs, &self.outlet.plug)) {
                    self.end = Some(End::Off);
                } else {
                    let said = "the device says that it is off, and does not list such a plug";
                    self.fail(FailureKind::NoSuchPlug, said);
                }
            }
            (Stage::Before | Stage::Revive, Answer::Failed(failure)) if failure.kind.is_final() => {
                self.end = Some(End::Failed(failure));
            }
            (Stage::Before | Stage::Revive, answer) => {
                self.was_on = answer == Answer::Power(Power::On);
                self.stage = Stage::Order;
            }
            (Stage::Order, Answer::Reset(reset)) => {
                (self.reset, self.end) = (Some(reset), Some(End::Off));
            }
            // The agent has tried until its time was over. Another pill could hit the next boot.
            (_, Answer::Failed(failure)) if self.worth() == Worth::Resets => {
                self.end = Some(End::Failed(failure));
            }
            // A second interrupt could stop the crash kernel that the first has started.
            (Stage::Order, Answer::Failed(failure)) if self.goal == Goal::Interrupt => {
                self.end = Some(End::Failed(failure));
            }
            (Stage::Order, Answer::Done) => {
                self.went_off |= self.was_on;
                self.obeys(now);
            }
            (Stage::Order, Answer::WentOff) => {
                self.went_off = true;
                self.obeys(now);
            }
            (Stage::Order, Answer::WasOff) => {
                let outlet = matches!(self.worth(), Worth::Outlet(_));
                if outlet && !self.went_off && !self.revived && self.can(Verb::On) {
                    (self.revived, self.stage) = (true, Stage::Revive);
                } else {
                    self.obeys(now);
                }
            }
            (Stage::Order | Stage::Look, Answer::Power(power)) => self.sees(now, power),
            (Stage::Order, Answer::Failed(failure)) => {
                let takes_power = matches!(self.goal, Goal::Off | Goal::Restart) && self.proves();
                if !failure.kind.is_final() && takes_power && self.can(Verb::Status) {
                    self.went_off |= self.was_on; // if it is off now
                    self.failure = Some(failure);
                    self.stage = Stage::Look;
                } else {
                    self.again_or(now, End::Failed(failure));
                }
            }
            (Stage::Look, Answer::Failed(Failure { kind: FailureKind::Unproven, said })) => {
                self.sees_third_state(now, said);
            }
            (Stage::Look, Answer::Failed(failure)) => {
                let first = self.failure.take().unwrap_or(failure);
                self.again_or(now, End::Failed(first));
            }
            (_, Answer::Failed(failure)) => self.end = Some(End::Failed(failure)),
            (_, _) => self.fail(FailureKind::Broken, "the agent answered something else"),
        }
    }

    fn obeys(&mut self, now: Instant) {
        self.obeyed = Some(now);
        match self.goal {
            Goal::On | Goal::LetIn { .. } | Goal::Interrupt => self.end = Some(End::Done),
            _ if !self.proves() => self.end = Some(End::Done),
            _ if self.can(Verb::Status) => self.stage = Stage::Look,
            _ => {
                let why = "the agent cannot tell whether the machine has power".to_owned();
                self.end = Some(End::Unproven(why));
            }
        }
    }

    fn sees(&mut self, now: Instant, power: Power) {
        let off = power == Power::Off;
        if !off {
            (self.was_on, self.went_off) = (true, false);
        }
        match self.goal {
            Goal::On | Goal::LetIn { .. } if off => {
                let still = Failure::new(FailureKind::VerifyFailed, "the power is still off");
                self.again_or(now, End::Failed(still));
            }
            Goal::On | Goal::LetIn { .. } | Goal::Interrupt => self.end = Some(End::Done),
            _ if off => match self.doubt() {
                Some(why) => self.end = Some(End::Unproven(why)),
                None if self.must_certify() => self.stage = Stage::Certify,
                None => self.end = Some(End::Off),
            },
            Goal::Look => self.end = Some(End::On),
            Goal::Off | Goal::Restart if self.settles(now) => {
                self.stage = Stage::Rest { until: now + LOOK_PAUSE, then_order: false };
            }
            Goal::Off | Goal::Restart => self.again_or(now, End::On),
        }
    }

    /// The device says neither "on" nor "off". After our command, that may still become "off".
    fn sees_third_state(&mut self, now: Instant, said: String) {
        if !self.went_off {
            self.end = Some(End::Unproven(said));
        } else if self.settles(now) {
            self.stage = Stage::Rest { until: now + LOOK_PAUSE, then_order: false };
        } else {
            self.again_or(now, End::Unproven(said));
        }
    }

    /// Whether the device has accepted the command so recently that its state may still change.
    fn settles(&self, now: Instant) -> bool {
        self.obeyed.is_some_and(|at| now < at + SETTLE)
    }

    fn must_certify(&self) -> bool {
        self.can(Verb::List) && !self.found && needs_list(&self.outlet.device.agent)
    }

    /// Why its "off" proves nothing, if so.
    fn doubt(&self) -> Option<String> {
        let lives = match self.worth() {
            Worth::Knows => return None,
            _ if self.went_off => return None,
            Worth::Confuses(lives) | Worth::Outlet(lives) => lives,
            Worth::Aside | Worth::Gate | Worth::Resets | Worth::Unknown => {
                "lives, for all that is known of it"
            }
        };
        let agent = &self.outlet.device.agent;
        Some(format!("{agent} would say \"off\" of a machine that {lives}, too"))
    }

    /// Another try, if there is one left; or this end.
    fn again_or(&mut self, now: Instant, end: End) {
        let given_up = matches!(&end, End::Failed(failure) if failure.kind.is_final());
        if given_up || self.tries >= self.outlet.device.tries_of(self.verb()) {
            self.end = Some(end);
        } else {
            let then_order = self.goal != Goal::Look;
            self.stage = Stage::Rest { until: now + RETRY_PAUSE, then_order };
        }
    }
}

/// Names of nodes and of plugs never differ in case alone.
fn has(plugs: &std::collections::BTreeSet<String>, plug: &str) -> bool {
    plugs.contains(plug) || plugs.iter().any(|one| one.eq_ignore_ascii_case(plug))
}
