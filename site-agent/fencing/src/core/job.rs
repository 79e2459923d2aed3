//! One fencing. It tries the node's levels until one proves that it is off, then restores power.
//!
//! Each level gets a share of the remaining time, so a device that hangs cannot use up the time of
//! the next level. The verdict is reported as soon as it is known. Restoring the power comes
//! afterwards, and has its own timeout.

mod dump;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::work::{End, Goal, Work};
use super::{Answer, Id, Power, seen};
use crate::description::Description;
use crate::device::{Agent, Outlet};
use crate::failure::{Failure, FailureKind};
use crate::limits::{LOOK_PART, MAX_TRIES_KEPT};
use crate::members::Member;
use crate::request::{Action, Verb};
use crate::verdict::{Outcome, PowerBack, Proof, Seen, Try, Verdict, Why};

/// What agents have said of themselves so far.
pub(crate) type Described = BTreeMap<Agent, Arc<Description>>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    /// Another fencing of the node goes first.
    Queued,
    Delayed(Instant),
    /// It waits for a crash kernel.
    Dump(dump::Wait),
    Level(usize),
    PowerBack,
    Over,
}

/// Who waits for the verdict, and until when.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Asker {
    pub(crate) id: Id,
    pub(crate) until: Instant,
}

/// An order that a job wants to give.
#[derive(Debug)]
pub(crate) struct Want {
    pub(crate) work: usize,
    pub(crate) verb: Verb,
    pub(crate) outlet: Outlet,
    pub(crate) until: Instant,
}

#[derive(Debug)]
pub(crate) struct Job {
    pub(crate) node: Arc<str>,
    pub(crate) action: Action,
    pub(crate) reason: String,
    pub(crate) askers: Vec<Asker>,
    /// What the ring knows of the node.
    pub(crate) member: Member,
    /// It takes the power that an earlier job has left on for a dump.
    pub(crate) after_dump: bool,
    levels: Vec<Vec<Outlet>>,
    /// The node asks for itself.
    here: bool,
    phase: Phase,
    begun: Instant,
    /// The verdict has to be there by then.
    deadline: Instant,
    /// End of the present phase.
    until: Instant,
    works: Vec<Work>,
    /// Grows with each set of works; answers to earlier ones are only noted.
    pub(crate) generation: u32,
    /// What was switched off and has to have its power back after a reboot.
    switched: Vec<Outlet>,
    /// A device said so, and nothing was switched off since.
    seen_on: Option<Seen>,
    tries: Vec<Try>,
    pub(crate) verdict: Option<Verdict>,
    /// When it was known.
    decided: Option<Instant>,
    power_back: PowerBack,
}

impl Job {
    pub(crate) fn new(
        now: Instant,
        (node, action, reason): (Arc<str>, Action, String),
        asker: Asker,
        levels: Vec<Vec<Outlet>>,
        here: bool,
    ) -> Self {
        assert!(!levels.is_empty(), "without devices there is nothing to be done");
        Self {
            node,
            action,
            reason,
            askers: vec![asker],
            member: Member::default(),
            after_dump: false,
            levels,
            here,
            phase: Phase::Queued,
            begun: now,
            deadline: asker.until,
            until: asker.until,
            works: Vec::new(),
            generation: 0,
            switched: Vec::new(),
            seen_on: None,
            tries: Vec::new(),
            verdict: None,
            decided: None,
            power_back: PowerBack::NotAsked,
        }
    }

    /// The node's turn has come.
    pub(crate) fn start(&mut self, now: Instant, delay: Duration) {
        if self.phase == Phase::Queued {
            self.phase = Phase::Delayed(now + delay);
        }
    }

    /// Adds another request for the same fencing, which may want it sooner.
    pub(crate) fn join(&mut self, asker: Asker, start: Option<Instant>) {
        self.askers.push(asker);
        self.deadline = self.deadline.max(asker.until);
        if let (Phase::Delayed(until), Some(start)) = (&mut self.phase, start) {
            *until = (*until).min(start);
        }
    }

    pub(crate) fn is_over(&self) -> bool {
        self.phase == Phase::Over
    }

    pub(crate) fn gives_power_back(&self) -> bool {
        self.phase == Phase::PowerBack
    }

    /// Which level has its turn, of how many.
    pub(crate) fn level(&self) -> Option<(usize, usize)> {
        match self.phase {
            Phase::Level(at) => Some((at + 1, self.levels.len())),
            _ => None,
        }
    }

    /// The last observation of a device, if it says that the node has power.
    pub(crate) fn seen_on(&self) -> Option<&Seen> {
        self.seen_on.as_ref()
    }

    /// A person has answered, or something else needs the node.
    pub(crate) fn end_with(&mut self, now: Instant, verdict: Option<Verdict>) {
        if self.verdict.is_none() {
            (self.verdict, self.decided) = (verdict, Some(now));
        }
        if self.phase == Phase::PowerBack {
            self.power_back = PowerBack::Failed;
        }
        self.clear(Phase::Over);
    }

    fn clear(&mut self, next: Phase) {
        self.phase = next;
        self.works.clear();
        self.generation += 1;
    }

    /// Goes on as far as it can without new answers.
    pub(crate) fn step(&mut self, now: Instant, described: &Described) {
        loop {
            match self.phase {
                Phase::Delayed(_) | Phase::Dump(_) if self.has_crashed() => {
                    return self.conclude_crashed(now, described);
                }
                Phase::Queued | Phase::Delayed(_) if now >= self.deadline => {
                    return self.conclude(Verdict::Unknown(Why::OutOfTime), described, now);
                }
                Phase::Delayed(until) if now >= until => self.begin(now, described),
                Phase::Dump(wait) => {
                    if !self.stop_listening(now, wait, described) {
                        return;
                    }
                }
                Phase::Level(at) => match self.judge(now) {
                    None => return,
                    Some(Ok(verdict)) => return self.conclude(verdict, described, now),
                    Some(Err(_)) if at + 1 < self.levels.len() && now < self.deadline => {
                        self.enter(now, at + 1, described);
                    }
                    Some(Err(why)) => {
                        let why = if now >= self.deadline { Why::OutOfTime } else { why };
                        let alive = self.seen_on.take().map(Verdict::Alive);
                        let verdict = alive.unwrap_or(Verdict::Unknown(why));
                        return self.conclude(verdict, described, now);
                    }
                },
                Phase::PowerBack if self.works.iter().all(|work| work.end.is_some()) => {
                    let done = |work: &Work| work.end == Some(End::Done);
                    let all = self.works.iter().all(done);
                    self.power_back = if all { PowerBack::Done } else { PowerBack::Failed };
                    return self.clear(Phase::Over);
                }
                Phase::PowerBack if now >= self.until => {
                    self.power_back = PowerBack::Failed;
                    return self.clear(Phase::Over);
                }
                Phase::Queued | Phase::Delayed(_) | Phase::PowerBack | Phase::Over => return,
            }
        }
    }

    fn enter(&mut self, now: Instant, level: usize, described: &Described) {
        let goal = match self.action {
            Action::Off => Goal::Off,
            Action::Reboot => Goal::Restart,
            Action::On => Goal::On,
            Action::Unfence => Goal::LetIn { here: self.here },
            Action::Status => Goal::Look,
        };
        self.clear(Phase::Level(level));
        let left = self.deadline.saturating_duration_since(now);
        // At most nine levels by configuration, one for each device without.
        let levels_left = u32::try_from(self.levels.len() - level).unwrap_or(u32::MAX);
        self.until = now + left / levels_left;
        let outlets = self.levels[level].clone();
        self.works = works(outlets, goal, described);
    }

    /// The result of the current level, once it has one: a verdict, or the reason why there is
    /// none.
    fn judge(&self, now: Instant) -> Option<Result<Verdict, Why>> {
        let ends = || self.works.iter().filter_map(|work| work.end.as_ref());
        let wanted = match self.action {
            Action::On | Action::Unfence => End::Done,
            Action::Off | Action::Reboot | Action::Status => End::Off,
        };
        let there = |work: &Work| match &work.end {
            Some(End::Done) => wanted == End::Done || !work.proves(),
            end => end.as_ref() == Some(&wanted),
        };
        // Gates and auxiliary agents have no proof to show.
        let shown = wanted == End::Done || self.works.iter().any(Work::proves);
        if shown && self.works.iter().all(there) {
            return Some(Ok(self.reached(now)));
        }
        if ends().any(|end| *end == End::On) && self.action == Action::Status {
            return self.seen_on.clone().map(|seen| Ok(Verdict::Alive(seen)));
        }
        let settled = ends().count() == self.works.len();
        let failed = |end: &End| matches!(end, End::Failed(_) | End::On);
        if ends().any(failed) || now >= self.until {
            Some(Err(Why::Failed))
        } else if settled {
            Some(Err(Why::Unproven))
        } else {
            None
        }
    }

    /// Every outlet is as it shall be.
    fn reached(&self, now: Instant) -> Verdict {
        let alive = matches!(self.action, Action::On | Action::Unfence);
        let each = self
            .works
            .iter()
            .filter(|work| alive || work.proves())
            .map(|work| seen(&work.outlet.device, &work.outlet.plug, self.begun, now));
        let mut seen: Vec<Seen> = each.collect();
        if alive {
            return Verdict::Alive(seen.swap_remove(0));
        }
        let mut proving = self.works.iter().filter(|work| work.proves()).enumerate();
        if let Some((at, reset)) = proving.find_map(|(at, work)| Some((at, work.reset?))) {
            return Verdict::Dead(Proof::SelfReset { reset, seen: seen.swap_remove(at) });
        }
        let cuts_off = |work: &Work| work.described.as_ref().is_none_or(|d| d.cuts_off);
        Verdict::Dead(if self.works.iter().filter(|work| work.proves()).any(cuts_off) {
            Proof::CutOff { seen }
        } else {
            Proof::PowerOff { seen }
        })
    }

    fn conclude(&mut self, verdict: Verdict, described: &Described, now: Instant) {
        let dead = verdict.proof().is_some();
        (self.verdict, self.decided) = (Some(verdict), Some(now));
        let mut back = std::mem::take(&mut self.switched);
        back.retain(|outlet| {
            let agent = described.get(&outlet.device.agent);
            outlet.device.gives_power_back && agent.is_some_and(|a| !a.cuts_off)
        });
        if self.action != Action::Reboot || !dead || back.is_empty() {
            return self.clear(Phase::Over);
        }
        self.clear(Phase::PowerBack);
        let longest = back.iter().map(|outlet| outlet.device.time_for(Verb::On)).max();
        self.until = now + longest.unwrap_or_default();
        self.works = works(back, Goal::On, described);
    }

    /// Orders to give now.
    pub(crate) fn wants(&mut self, now: Instant) -> Vec<Want> {
        let mut wants = Vec::new();
        let held = self.works.iter().any(Work::holds_back);
        for (at, work) in self.works.iter_mut().enumerate() {
            if held && !work.holds_back() {
                continue;
            }
            let Some(verb) = work.next(now) else { continue };
            if verb.cuts() && work.proves() {
                self.seen_on = None;
                if verb == Verb::Off && !self.switched.contains(&work.outlet) {
                    self.switched.push(work.outlet.clone());
                }
            }
            wants.push(Want {
                work: at,
                verb,
                outlet: work.outlet.clone(),
                until: until(self.until, now, work, verb),
            });
        }
        wants
    }

    /// Handles a device's answer, and returns what to report about it.
    pub(crate) fn hear(
        &mut self,
        now: Instant,
        (generation, work): (u32, usize),
        (verb, outlet): (Verb, &Outlet),
        answer: Answer,
    ) -> Try {
        let answer = match self.works.get(work) {
            Some(its) if generation == self.generation => its.meaning(answer),
            _ => answer,
        };
        let mut said = match &answer {
            Answer::Done | Answer::WentOff => Ok("done"),
            Answer::Reset(_) => Ok("reset"),
            Answer::WasOff => Ok("off already"),
            Answer::Power(Power::On) => Ok("on"),
            Answer::Power(Power::Off) => Ok("off"),
            Answer::Plugs(_) => Ok("listed"),
            Answer::Described(_) => Ok("described"),
            Answer::Failed(failure) => Err(failure.clone()),
        };
        let seen = seen(&outlet.device, &outlet.plug, self.begun, now);
        let listens = matches!(self.phase, Phase::Dump(_));
        if generation == self.generation
            && let Some(work) = self.works.get_mut(work)
        {
            let on = answer == Answer::Power(Power::On);
            work.hear(now, answer);
            if on {
                self.seen_on = Some(seen.clone());
            }
            match &work.end {
                Some(End::Failed(failure)) if said.is_ok() => said = Err(failure.clone()),
                Some(End::Unproven(why)) => said = Err(Failure::new(FailureKind::Unproven, why)),
                Some(End::On) if self.action != Action::Status && !listens => {
                    said = Err(Failure::new(FailureKind::VerifyFailed, "the power is still on"));
                }
                _ => {}
            }
        }
        let tried =
            Try { device: seen.device, plug: seen.plug, verb, after_ms: seen.after_ms, said };
        if self.tries.len() < MAX_TRIES_KEPT {
            self.tries.push(tried.clone());
        }
        tried
    }

    /// The answer for somebody who asked.
    pub(crate) fn outcome(&self, now: Instant) -> Outcome {
        let verdict = self.verdict.clone().unwrap_or(Verdict::Unknown(Why::OutOfTime));
        Outcome {
            node: self.node.to_string(),
            action: self.action,
            verdict,
            tries: self.tries.clone(),
            took_ms: (self.decided.unwrap_or(now) - self.begun).as_millis() as u64,
        }
    }

    pub(crate) fn power_back(&self) -> PowerBack {
        self.power_back
    }

    /// When it has to be stepped again though nobody answers.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        let phase = match self.phase {
            Phase::Queued => Some(self.deadline),
            Phase::Delayed(until) => Some(until.min(self.deadline)),
            Phase::Dump(_) | Phase::Level(_) | Phase::PowerBack => Some(self.until),
            Phase::Over => None,
        };
        let works = self.works.iter().filter_map(Work::deadline);
        works.chain(phase).chain(self.askers.iter().map(|asker| asker.until)).min()
    }
}

fn works(outlets: Vec<Outlet>, goal: Goal, described: &Described) -> Vec<Work> {
    let work = |outlet: Outlet| {
        let known = described.get(&outlet.device.agent).cloned();
        Work::new(outlet, goal, known)
    };
    outlets.into_iter().map(work).collect()
}

/// The deadline of a command. It is within the phase, and within the time that all attempts share.
/// A command that cuts the power must also leave time for a status check.
fn until(phase: Instant, now: Instant, work: &Work, verb: Verb) -> Instant {
    let left = phase.saturating_duration_since(now);
    let left = match verb {
        _ if verb.cuts() => left.saturating_sub(left / LOOK_PART),
        _ if work.only_prepares() => left / LOOK_PART,
        _ => left,
    };
    let switches = verb.cuts() || verb == Verb::On;
    let since = work.since.filter(|_| switches).unwrap_or(now);
    (now + left).min(since + work.outlet.device.time_for(verb))
}
