//! The debugger of a replay: its filters, breakpoints and prompt.

use std::io::Write as _;

use serde_json::json;
use tierce_ticket::replay::{RecordedEvent, ReplayOutcome, Replayer};

use super::ReplayArgs;
use super::format::{format_effect, format_input, format_member_state};
use crate::CliContext;
use crate::failure::Failure;
use crate::format::escape_controls;

const PROMPT_HELP: &str = "\
n [COUNT]   step one or COUNT events          c        continue to the next breakpoint
b TEXT      break at lines that contain TEXT  b        list the breakpoints; b! removes them
s [MEMBER]  summarize a member's state        S [MEMBER]  print the full state
m           list the running members          e        print the whole event
q           quit";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ReplayControl {
    Continue,
    Quit,
}

pub(super) struct Debugger {
    args: ReplayArgs,
    is_interactive: bool,
    /// Set while the operator steps through the events. With `None`, only breakpoints pause the
    /// replay.
    events_until_pause: Option<u64>,
    /// Cleared once `--break-at` is reached, so that it pauses only once.
    is_time_breakpoint_armed: bool,
}

impl Debugger {
    /// Only an interactive debugger prompts for commands at a breakpoint.
    pub(super) fn new(args: ReplayArgs, is_interactive: bool) -> Self {
        let has_no_breakpoints = args.breakpoints.is_empty() && args.break_at.is_none();
        // Without breakpoints, an interactive session pauses at the first event.
        let remaining_steps = (is_interactive && has_no_breakpoints).then_some(1);
        Self {
            is_time_breakpoint_armed: args.break_at.is_some(),
            args,
            is_interactive,
            events_until_pause: remaining_steps,
        }
    }

    pub(super) fn is_after_end_time(&self, event: &RecordedEvent) -> bool {
        self.args.until.is_some_and(|until| event_time_secs(event) > until)
    }

    fn passes_display_filters(&self, event: &RecordedEvent) -> bool {
        let is_member_selected = self.args.members.is_empty()
            || self.args.members.iter().any(|m| m == event.member.as_str());
        is_member_selected && event_time_secs(event) >= self.args.from
    }

    pub(super) fn print_input(
        &self,
        ctx: &CliContext,
        event: &RecordedEvent,
    ) -> Result<(), Failure> {
        if ctx.out.is_machine_readable()
            || !self.passes_display_filters(event)
            || (is_housekeeping_input(event) && !self.args.all)
        {
            return Ok(());
        }
        ctx.out.print(&format!(
            "{} <- {}\n",
            format_line_prefix(event),
            escape_controls(&format_input(&event.kind))
        ))
    }

    /// Prints the event's effects. At a breakpoint, also prints the member's state and prompts if
    /// interactive.
    pub(super) fn print_effects_and_maybe_pause(
        &mut self,
        ctx: &CliContext,
        replayer: &Replayer,
        event: &RecordedEvent,
        outcome: &ReplayOutcome,
    ) -> Result<ReplayControl, Failure> {
        let mut lines: Vec<String> = outcome.effects.iter().map(format_effect).collect();
        if !outcome.matches_recording {
            lines.push("(the effects differ from the recording)".to_owned());
        }
        let visible = self.passes_display_filters(event);
        if ctx.out.is_machine_readable() && visible {
            let effects: Vec<String> = outcome.effects.iter().map(|e| format!("{e:?}")).collect();
            ctx.out.print_stream_item(&json!({
                "at_s": event_time_secs(event), "member": event.member.as_str(),
                "what": event.kind, "effects": effects, "as_recorded": outcome.matches_recording,
            }))?;
            return Ok(ReplayControl::Continue);
        }
        if visible {
            if is_housekeeping_input(event) && !self.args.all && !lines.is_empty() {
                ctx.out.print(&format!("{} <- time passes\n", format_line_prefix(event)))?;
            }
            for line in &lines {
                ctx.out.print(&format!("{:>10} {:<12} -> {}\n", "", "", escape_controls(line)))?;
            }
        }
        if !visible || !self.should_break(event, &lines) {
            return Ok(ReplayControl::Continue);
        }
        ctx.out.print(&format!(
            "*** {}\n",
            escape_controls(&format_member_state(replayer.member(&event.member), event.now))
        ))?;
        if self.is_interactive {
            self.run_prompt(ctx, replayer, event)
        } else {
            Ok(ReplayControl::Continue)
        }
    }

    /// True if the replay must pause at this event. As side effects, it counts down
    /// `events_until_pause` and disarms `--break-at` once that time is reached.
    fn should_break(&mut self, event: &RecordedEvent, lines: &[String]) -> bool {
        if self.is_time_breakpoint_armed
            && self.args.break_at.is_some_and(|at| event_time_secs(event) >= at)
        {
            self.is_time_breakpoint_armed = false;
            return true;
        }
        if let Some(remaining) = &mut self.events_until_pause {
            *remaining = remaining.saturating_sub(1);
            if *remaining == 0 {
                return true;
            }
        }
        let input = format!("{} {}", event.member, format_input(&event.kind));
        let is_match =
            |text: &String| input.contains(text) || lines.iter().any(|l| l.contains(text));
        self.args.breakpoints.iter().any(is_match)
    }

    /// Executes commands from stdin until one resumes or quits the replay. End of input quits.
    fn run_prompt(
        &mut self,
        ctx: &CliContext,
        replayer: &Replayer,
        event: &RecordedEvent,
    ) -> Result<ReplayControl, Failure> {
        loop {
            ctx.out.print("(n, c, b, s, q, h) ")?;
            let _ = std::io::stdout().flush();
            let mut input = String::new();
            if !matches!(std::io::stdin().read_line(&mut input), Ok(n) if n > 0) {
                return Ok(ReplayControl::Quit);
            }
            let (command, argument) = input.trim().split_once(' ').unwrap_or((input.trim(), ""));
            let member = if argument.is_empty() {
                event.member.clone()
            } else {
                match argument.parse() {
                    Ok(name) => name,
                    Err(_) => event.member.clone(),
                }
            };
            match command {
                "n" | "" => {
                    self.events_until_pause = Some(argument.parse().unwrap_or(1));
                    return Ok(ReplayControl::Continue);
                }
                "c" => {
                    self.events_until_pause = None;
                    return Ok(ReplayControl::Continue);
                }
                "b" if argument.is_empty() => {
                    ctx.out.print(&format!("{:?}\n", self.args.breakpoints))?;
                }
                "b" => self.args.breakpoints.push(argument.to_owned()),
                "b!" => self.args.breakpoints.clear(),
                "s" => {
                    let summary = format_member_state(replayer.member(&member), event.now);
                    ctx.out.print(&format!("{member}: {}\n", escape_controls(&summary)))?;
                }
                "S" => ctx.out.print(&format!("{:#?}\n", replayer.member(&member)))?,
                "m" => {
                    for (name, m) in replayer.running_members() {
                        let summary = format_member_state(Some(m), event.now);
                        ctx.out.print(&format!("{name:<12} {}\n", escape_controls(&summary)))?;
                    }
                }
                "e" => ctx.out.print(&format!("{event:#?}\n"))?,
                "q" => return Ok(ReplayControl::Quit),
                _ => ctx.out.print(&format!("{PROMPT_HELP}\n"))?,
            }
        }
    }
}

fn is_housekeeping_input(event: &RecordedEvent) -> bool {
    use tierce_ticket::member::Input;
    use tierce_ticket::replay::RecordedEventKind;
    matches!(
        event.kind,
        RecordedEventKind::Input(Input::Tick | Input::Healthy | Input::Persisted(_))
    )
}

fn event_time_secs(event: &RecordedEvent) -> f64 {
    event.at_ns as f64 / 1e9
}

fn format_line_prefix(event: &RecordedEvent) -> String {
    format!("{:>10.3} {:<12}", event_time_secs(event), event.member)
}
