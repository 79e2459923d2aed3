//! Parsing of the `crm_simulate` command line.

use tierce_remedy::{Diagnose, Diagnosis, remedy};

#[derive(Debug, Default, Clone)]
pub struct SimulationRequest {
    /// `-` means standard input.
    pub cib_file: Option<String>,
    /// Print the transition summary (`--run`).
    pub show_transition: bool,
    /// Pretend to execute the transition, and print the resulting status (`--simulate`).
    pub execute_transition: bool,
    /// Overwrite the input with the resulting CIB (`--in-place`).
    pub in_place: bool,
    /// Omit the cluster status, the transition and the headings.
    pub quiet: bool,
    pub show_scores: bool,
    pub show_fail_counts: bool,
    /// Read the local node's CIB if no file is given.
    pub use_live_cib: bool,
    pub show_attributes: bool,
    pub show_utilization: bool,
    /// Include optional actions in the dot file.
    pub include_optional_actions: bool,
    /// An ISO 8601 time to use instead of the current time.
    pub time_override: Option<String>,
    pub graph_file: Option<String>,
    pub dot_file: Option<String>,
    pub save_input_file: Option<String>,
    pub save_output_file: Option<String>,
    /// Return the CIB as it is after the injected events, but before the transition.
    pub return_input_cib: bool,
    /// Return the CIB as it is after the transition. This has no effect unless `execute_transition`
    /// is set too.
    pub return_output_cib: bool,
    /// Also return the plan as structured data. This has no command-line option.
    pub return_structured_plan: bool,
    pub render_svg: bool,
    pub nodes_to_bring_up: Vec<String>,
    pub nodes_to_take_down: Vec<String>,
    pub nodes_to_fail: Vec<String>,
    /// Each has the form `RSC_TASK_INTERVAL@NODE=RC`.
    pub injected_results: Vec<String>,
    /// Operations that fail when executed, each as `RSC_TASK_INTERVAL@NODE=RC`.
    pub failing_operations: Vec<String>,
    /// Overrides `have-quorum`.
    pub quorum_override: Option<String>,
    /// Overrides `have-watchdog`.
    pub watchdog_override: Option<String>,
    pub tickets_to_grant: Vec<String>,
    pub tickets_to_revoke: Vec<String>,
    pub tickets_to_standby: Vec<String>,
    pub tickets_to_activate: Vec<String>,
}

#[derive(Debug, thiserror::Error)]
#[error("{}", self.diagnose())]
pub enum UsageError {
    HelpRequested,
    UnknownOption(String),
    MissingValue(String),
    UnsupportedOption(&'static str),
    NoInput,
}

impl Diagnose for UsageError {
    fn diagnose(&self) -> Diagnosis {
        match self {
            Self::HelpRequested => Diagnosis::new(HELP),
            Self::UnknownOption(option) => Diagnosis::new(format!("unknown option {option}"))
                .with_remedy(remedy!("see --help")),
            Self::MissingValue(option) => Diagnosis::new(format!("option {option} needs a value"))
                .with_remedy(remedy!("see --help")),
            Self::UnsupportedOption(option) => {
                Diagnosis::new(format!("{option} is not supported here")).with_remedy(remedy!(
                    "read the CIB from a file with --xml-file, or from standard input with \
                     --xml-pipe"
                ))
            }
            Self::NoInput => Diagnosis::new("no input")
                .with_remedy(remedy!("give --xml-file FILE, --xml-pipe or --live-check")),
        }
    }
}

pub const HELP: &str = "\
Simulate what a cluster would do, from its CIB.

Operations:
  -R, --run                  Show what would be done
  -S, --simulate             As --run, then simulate the actions and show the result
  -X, --in-place             As --simulate, and write the result to the input
  -A, --show-attrs           Show node attributes
  -c, --show-failcounts      Show fail counts
  -s, --show-scores          Show scores
  -U, --show-utilization     Show utilization

Synthetic events:
  -u, --node-up=NODE         Bring a node up
  -d, --node-down=NODE       Take a node down
  -f, --node-fail=NODE       Let a node fail
  -i, --op-inject=OPSPEC     Inject a result: RSC_TASK_INTERVAL@NODE=RC
  -F, --op-fail=OPSPEC       Let an operation fail when it runs
  -t, --set-datetime=TIME    Use this as the current time (ISO 8601)
  -q, --quorum=BOOL          Set whether the cluster has quorum
  -w, --watchdog=BOOL        Set whether the cluster has a watchdog
  -g, --ticket-grant=TICKET  Grant a ticket
  -r, --ticket-revoke=TICKET Revoke a ticket
  -b, --ticket-standby=TICKET
                             Put a ticket in standby
  -e, --ticket-activate=TICKET
                             Take a ticket out of standby

Artifacts:
  -I, --save-input=FILE      Write the modified input
  -O, --save-output=FILE     Write the result
  -G, --save-graph=FILE      Write the graph as XML
  -D, --save-dotfile=FILE    Write the graph as dot
  -a, --all-actions          Include optional actions in the dot file

Source:
  -x, --xml-file=FILE        Read the CIB from a file (- is standard input)
  -p, --xml-pipe             Read the CIB from standard input
  -L, --live-check           Read this node's CIB, or the file that CIB_file names

  -Q, --quiet                Omit the cluster status and the transition
  -h, --help                 Show this help";

const SHORT_AND_LONG_OPTIONS: &[(char, &str)] = &[
    ('h', "help"),
    ('R', "run"),
    ('S', "simulate"),
    ('X', "in-place"),
    ('A', "show-attrs"),
    ('c', "show-failcounts"),
    ('s', "show-scores"),
    ('U', "show-utilization"),
    ('Q', "quiet"),
    ('V', "verbose"),
    ('a', "all-actions"),
    ('p', "xml-pipe"),
    ('L', "live-check"),
    ('x', "xml-file"),
    ('u', "node-up"),
    ('d', "node-down"),
    ('f', "node-fail"),
    ('i', "op-inject"),
    ('F', "op-fail"),
    ('t', "set-datetime"),
    ('q', "quorum"),
    ('w', "watchdog"),
    ('g', "ticket-grant"),
    ('r', "ticket-revoke"),
    ('b', "ticket-standby"),
    ('e', "ticket-activate"),
    ('I', "save-input"),
    ('O', "save-output"),
    ('G', "save-graph"),
    ('D', "save-dotfile"),
    ('P', "profile"),
    ('N', "repeat"),
];

const VALUELESS_SHORT_OPTIONS: &str = "hRSXAcsUQVapL";

impl SimulationRequest {
    /// Parses `args`, which must not include the program name.
    ///
    /// # Errors
    ///
    /// Fails for `--help`, an unknown or unsupported option, a missing value, or if no CIB source
    /// is given.
    pub fn parse<I: IntoIterator<Item = String>>(args: I) -> Result<Self, UsageError> {
        let mut request = Self::default();
        let mut args = args.into_iter();
        while let Some(arg) = args.next() {
            if let Some(long) = arg.strip_prefix("--") {
                let (name, value) = match long.split_once('=') {
                    Some((name, value)) => (name, Some(value.to_owned())),
                    None => (long, None),
                };
                let Some((short, _)) = SHORT_AND_LONG_OPTIONS.iter().find(|(_, n)| *n == name)
                else {
                    return Err(UsageError::UnknownOption(arg));
                };
                request.apply_option(*short, value, &mut args)?;
            } else if let Some(shorts) = arg.strip_prefix('-').filter(|s| !s.is_empty()) {
                request.parse_short_options(shorts, &mut args)?;
            }
            // Positional arguments are ignored, as in `crm_simulate`.
        }
        if request.cib_file.is_none() && !request.use_live_cib {
            return Err(UsageError::NoInput);
        }
        request.execute_transition |= request.in_place;
        request.return_input_cib = request.save_input_file.is_some();
        request.return_output_cib = request.save_output_file.is_some() || request.in_place;
        Ok(request)
    }

    fn parse_short_options(
        &mut self,
        shorts: &str,
        args: &mut dyn Iterator<Item = String>,
    ) -> Result<(), UsageError> {
        let mut rest = shorts;
        while let Some(c) = rest.chars().next() {
            rest = &rest[c.len_utf8()..];
            if !SHORT_AND_LONG_OPTIONS.iter().any(|(s, _)| *s == c) {
                return Err(UsageError::UnknownOption(format!("-{c}")));
            }
            if VALUELESS_SHORT_OPTIONS.contains(c) {
                self.apply_option(c, None, args)?;
            } else {
                let value = (!rest.is_empty()).then(|| rest.to_owned());
                return self.apply_option(c, value, args);
            }
        }
        Ok(())
    }

    fn apply_option(
        &mut self,
        short: char,
        value: Option<String>,
        args: &mut dyn Iterator<Item = String>,
    ) -> Result<(), UsageError> {
        match short {
            'h' => return Err(UsageError::HelpRequested),
            'R' => self.show_transition = true,
            'S' => self.execute_transition = true,
            'X' => self.in_place = true,
            'A' => self.show_attributes = true,
            'c' => self.show_fail_counts = true,
            's' => self.show_scores = true,
            'U' => self.show_utilization = true,
            'Q' => self.quiet = true,
            'a' => self.include_optional_actions = true,
            'p' => self.cib_file = Some("-".to_owned()),
            'V' => {}
            'L' => self.use_live_cib = true,
            'P' => return Err(UsageError::UnsupportedOption("--profile")),
            'N' => return Err(UsageError::UnsupportedOption("--repeat")),
            _ => {
                let value = value
                    .or_else(|| args.next())
                    .ok_or_else(|| UsageError::MissingValue(format!("-{short}")))?;
                self.set_option_value(short, value);
            }
        }
        Ok(())
    }

    fn set_option_value(&mut self, short: char, value: String) {
        match short {
            'x' => self.cib_file = Some(value),
            'u' => self.nodes_to_bring_up.push(value),
            'd' => self.nodes_to_take_down.push(value),
            'f' => self.nodes_to_fail.push(value),
            'i' => self.injected_results.push(value),
            'F' => self.failing_operations.push(value),
            't' => self.time_override = Some(value),
            'q' => self.quorum_override = Some(value),
            'w' => self.watchdog_override = Some(value),
            'g' => self.tickets_to_grant.push(value),
            'r' => self.tickets_to_revoke.push(value),
            'b' => self.tickets_to_standby.push(value),
            'e' => self.tickets_to_activate.push(value),
            'I' => self.save_input_file = Some(value),
            'O' => self.save_output_file = Some(value),
            'G' => self.graph_file = Some(value),
            _ => self.dot_file = Some(value),
        }
    }
}
