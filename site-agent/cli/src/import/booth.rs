//! Converts booth.conf to agent.toml: chooses member names and a timing profile, and generates the
//! file.

mod notes;
pub(super) mod parser;
mod values;

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::{Args, ValueEnum};
use tierce_cib::views::teardown::ticket_teardowns;
use tierce_config::{DiagnosticLevel, Span};
use tierce_remedy::{Verb, remedy};
use tierce_ticket::ids::{AttributeName, MemberName};
use tierce_ticket::timing::{Profile, Timing, format_exact_duration};

use self::parser::{BoothConf, BoothTicket, KeyValueEntry, Section};
use self::values::{AttributePrerequisite, split_words};
use super::config_writer::ConfigWriter;
use super::{
    Conversion, ConversionNote, FailoverTimes, FailoverTimesComparison, OutputArgs,
    dropped_comments_note, invalid_input_error, profile_parser, read_input, usage_error,
    validate_generated_config,
};
use crate::CliContext;
use crate::cib::load_file;
use crate::codes::Exit;
use crate::failure::Failure;
use tierce_output::args::parse_name_value;

/// Must match the directory that `tierce init` uses.
const DEFAULT_CA_DIR: &str = "/etc/tierce/ca";

/// Settings that booth.conf does not contain.
#[derive(Clone, Debug, Args)]
pub(crate) struct BoothArgs {
    /// The booth.conf, or - for standard input.
    #[arg(value_name = "FILE", default_value = "/etc/booth/booth.conf")]
    file: PathBuf,
    /// The name or address of the site that the new file is for.
    #[arg(long, value_name = "SITE")]
    site: Option<String>,
    /// The name for the member at this address. Repeat it for each member [default: the comment
    /// beside the address, its host name, or a number].
    #[arg(long = "name", value_name = "ADDRESS=NAME", value_parser = parse_name_value)]
    names: Vec<(String, String)>,
    /// The cluster manager that runs the resources at this site.
    #[arg(long, value_enum, value_name = "WORD", default_value = "pacemaker")]
    manager: ManagerArg,
    /// The lease times [default: the most cautious profile that is no slower than booth].
    #[arg(long, value_name = "PROFILE", value_parser = profile_parser())]
    profile: Option<String>,
    /// The CIB of this site. Its stop timeouts replace booth's acquire-after.
    #[arg(long, value_name = "FILE")]
    cib: Option<PathBuf>,
    #[command(flatten)]
    output: OutputArgs,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum ManagerArg {
    /// The existing Pacemaker cluster.
    Pacemaker,
    /// Tierce's own cluster of the site's nodes.
    Tierce,
    /// No cluster manager. Use this to try Tierce beside booth, or for a single machine with
    /// [[ticket.resource]].
    None,
}

pub(super) fn run(ctx: &CliContext, args: &BoothArgs) -> Result<Exit, Failure> {
    convert_booth_conf(&read_input(&args.file)?, args)?.write_output(ctx, args.output.to.as_deref())
}

fn convert_booth_conf(text: &str, args: &BoothArgs) -> Result<Conversion, Failure> {
    let file = BoothConf::parse(text)
        .map_err(|w| invalid_input_error(&args.file, w.line, &w.message, &w.hint))?;
    let members = assign_member_names(&file, &args.names)?;
    let local_index = local_site_index(&members, args)?;
    let (profile, slower_warning) = choose_profile(&file.tickets, args.profile.as_deref());
    let stops = load_stop_times(args.cib.as_deref())?;
    let import = BoothImport {
        conf: &file,
        args,
        members,
        local_member_index: local_index,
        profile,
        timing: profile.timing(),
        cib_stop_times: stops,
    };
    let output = import.render_agent_toml();
    validate_generated_config(&output)?;
    let mut notes: Vec<ConversionNote> =
        file.entries.iter().map(|e| import.note_for_entry(e)).collect();
    notes.extend(import.notes_without_input_line());
    notes
        .extend(slower_warning.map(|message| {
            ConversionNote::new(None, "profile", DiagnosticLevel::Warning, message)
        }));
    let tickets: Vec<FailoverTimesComparison> =
        file.tickets.iter().map(|t| import.compare_failover_times(t)).collect();
    notes.extend(partition_tolerance_warning(&tickets, profile));
    notes.extend(dropped_comments_note(text));
    Ok(Conversion {
        generated_text: output,
        notes,
        failover_comparisons: tickets,
        ..Conversion::default()
    })
}

struct NamedMember<'a> {
    entry: &'a KeyValueEntry,
    name: String,
    /// True if no name was found for the member, so it got a numbered one such as "site-2".
    has_generated_name: bool,
}

fn is_valid_member_name(text: &str) -> bool {
    text.parse::<MemberName>().is_ok()
}

fn assign_member_names<'a>(
    file: &'a BoothConf,
    given: &[(String, String)],
) -> Result<Vec<NamedMember<'a>>, Failure> {
    let member_entries = || file.entries.iter().filter(|e| matches!(e.key, "site" | "arbitrator"));
    for (address, name) in given {
        if !member_entries().any(|e| e.value == *address) {
            let known: Vec<&str> = member_entries().map(|e| e.value.as_str()).collect();
            let next = remedy!("its members are {}", known.join(", "));
            return Err(usage_error(
                "booth",
                format!("--name: no member has the address {address}"),
                next,
            ));
        }
        if let Err(e) = name.parse::<MemberName>() {
            return Err(usage_error(
                "booth",
                format!("--name: {name:?} is refused: {}", e.reason),
                remedy!("use {}", e.allowed),
            ));
        }
    }
    let mut members: Vec<NamedMember<'_>> = Vec::new();
    for entry in member_entries() {
        let given = given
            .iter()
            .find(|(address, _)| *address == entry.value)
            .map(|(_, name)| name.as_str());
        let comment =
            entry.trailing_comment.as_deref().map(|text| text.trim_matches(['#', ' ', '\t']));
        let host = entry.value.split('.').next().filter(|_| entry.value.parse::<IpAddr>().is_err());
        let is_available =
            |name: &&str| is_valid_member_name(name) && members.iter().all(|m| m.name != **name);
        let found = given.or(comment.filter(is_available)).or(host.filter(is_available));
        let count = members.iter().filter(|m| m.entry.key == entry.key).count();
        let mut numbered = (count + 1..).map(|n| format!("{}-{n}", entry.key));
        let name =
            found.map(str::to_owned).or_else(|| numbered.find(|name| is_available(&name.as_str())));
        let name = name.unwrap_or_default();
        let numbered = found.is_none();
        members.push(NamedMember { entry, name, has_generated_name: numbered });
    }
    Ok(members)
}

/// Converts an IPv4-mapped IPv6 address to plain IPv4. Host names are unchanged.
fn canonical_host(host: &str) -> String {
    let address = host.parse::<IpAddr>();
    address.map_or_else(|_| host.to_owned(), |ip| ip.to_canonical().to_string())
}

fn local_site_index(members: &[NamedMember<'_>], args: &BoothArgs) -> Result<usize, Failure> {
    let sites: Vec<String> = members
        .iter()
        .filter(|m| m.entry.key == "site")
        .map(|m| format!("{} ({})", m.name, m.entry.value))
        .collect();
    if sites.is_empty() {
        let next =
            remedy!("is this the whole file? it needs a line site=\"ADDRESS\" for each site");
        return Err(usage_error("booth", "the file names no site", next));
    }
    let next = remedy!("--site with one of {}", sites.join(", "));
    let Some(site) = &args.site else {
        return Err(usage_error(
            "booth",
            "--site is missing: every site has a file of its own",
            next,
        ));
    };
    match members.iter().position(|m| m.name == *site || m.entry.value == *site) {
        None => Err(usage_error(
            "booth",
            format!("--site: {site} is not a member of this booth cluster"),
            next,
        )),
        Some(n) if members[n].entry.key == "arbitrator" => Err(usage_error(
            "booth",
            format!("{site} is an arbitrator, which needs no agent.toml"),
            remedy!("run tierce-arbitrator there: docs/how-to/moving.md says how"),
        )),
        Some(n) => Ok(n),
    }
}

/// Derived from booth's `name` or the file stem, reduced to at most 32 lowercase letters, digits
/// and hyphens.
fn derive_tenant_name(file: &BoothConf, path: &Path) -> String {
    let stem = path.file_stem().map(|stem| stem.to_string_lossy().into_owned());
    let name =
        file.global_value("name").filter(|name| !name.is_empty()).map(str::to_owned).or(stem);
    let name = name.unwrap_or_default().to_ascii_lowercase();
    let sanitized: String =
        name.chars().map(|c| if c.is_ascii_alphanumeric() { c } else { '-' }).take(32).collect();
    let sanitized = sanitized.trim_matches('-');
    if sanitized.is_empty() { "booth".to_owned() } else { sanitized.to_owned() }
}

fn worst_takeover_time(timing: &Timing) -> Duration {
    timing.worst_case_takeover_time(timing.rtt_max, Duration::ZERO)
}

/// Returns the profile `named`, or else the most cautious one that takes over no slower than booth
/// (`wan` if all tickets are manual). Also returns a warning if the chosen profile is slower than
/// booth.
fn choose_profile(tickets: &[BoothTicket], named: Option<&str>) -> (Profile, Option<String>) {
    let fastest =
        tickets.iter().filter(|t| !t.is_manual).map(BoothTicket::worst_takeover_time).min();
    let named = Profile::GENERAL_PURPOSE.into_iter().find(|p| Some(p.as_str()) == named);
    let fits = |p: &Profile| fastest.is_none_or(|booth| worst_takeover_time(&p.timing()) <= booth);
    let chosen = match (named, fastest) {
        (Some(named), _) => named,
        (None, None) => Profile::Wan,
        (None, Some(_)) => {
            Profile::GENERAL_PURPOSE.into_iter().rfind(fits).unwrap_or(Profile::MetroFast)
        }
    };
    let slower_warning = (!fits(&chosen)).then(|| {
        let (takeover, booth) =
            (worst_takeover_time(&chosen.timing()), fastest.unwrap_or_default());
        let hint = if chosen == Profile::MetroFast {
            "there is no faster profile"
        } else {
            "omit --profile to choose one automatically"
        };
        format!(
            "a takeover takes up to {} with {chosen}, and {} with booth; {hint}",
            format_exact_duration(takeover),
            format_exact_duration(booth)
        )
    });
    (chosen, slower_warning)
}

/// Maps each ticket to the time its resources need to stop. Empty without a CIB.
fn load_stop_times(cib: Option<&Path>) -> Result<BTreeMap<String, Duration>, Failure> {
    let Some(cib) = cib else { return Ok(BTreeMap::new()) };
    let doc = load_file(cib)?;
    Ok(ticket_teardowns(&doc)
        .into_iter()
        .map(|(name, ending)| (name.to_owned(), ending.max_duration))
        .collect())
}

/// Warns about tickets that now survive a shorter partition than they did with booth.
fn partition_tolerance_warning(
    tickets: &[FailoverTimesComparison],
    profile: Profile,
) -> Option<ConversionNote> {
    let cut = |times: &FailoverTimes| times.tolerated_partition.unwrap_or(Duration::MAX);
    let sooner = tickets.iter().filter(|t| cut(&t.after) < cut(&t.before));
    let names: Vec<&str> = sooner.map(|t| t.ticket_name.as_str()).collect();
    let longer = if profile == Profile::Cautious {
        "a longer promise in `timing`"
    } else {
        "a slower --profile"
    };
    let message = format!(
        "a site that is cut off stops what depends on {} sooner than with booth: see LONGEST CUT \
         below; {longer} gives more time",
        names.join(", ")
    );
    (!names.is_empty())
        .then(|| ConversionNote::new(None, "longest cut", DiagnosticLevel::Warning, message))
}

/// Returns the time that `acquire-after` leaves for stopping the resources. Tierce's export adds
/// one renewal interval to that key as a safety margin, so the interval is subtracted again if
/// `is_exported`.
fn stop_time_from_acquire_after(ticket: &BoothTicket, is_exported: bool) -> Duration {
    let renewal = if is_exported { ticket.renewal_interval() } else { Duration::ZERO };
    ticket.acquire_after.saturating_sub(renewal)
}

struct BoothImport<'a> {
    conf: &'a BoothConf,
    args: &'a BoothArgs,
    members: Vec<NamedMember<'a>>,
    local_member_index: usize,
    profile: Profile,
    timing: Timing,
    /// The time that each ticket's resources need to stop, according to the CIB. Empty without
    /// `--cib`.
    cib_stop_times: BTreeMap<String, Duration>,
}

impl BoothImport<'_> {
    /// One above booth's port, so that both daemons can run side by side.
    fn listen_port(&self) -> u16 {
        let booth = self.conf.global_value("port").and_then(values::parse_port).unwrap_or(9929);
        booth.checked_add(1).unwrap_or(9930)
    }

    /// Taken from the CIB if possible, and otherwise from `acquire-after`.
    fn resource_stop_time(&self, ticket: &BoothTicket) -> Duration {
        let by_cib = self.cib_stop_times.get(&ticket.name).copied();
        by_cib.unwrap_or_else(|| stop_time_from_acquire_after(ticket, self.conf.is_tierce_export))
    }

    /// The first site in the file issues the certificates of all members.
    fn ca_site(&self) -> &str {
        let first = self.members.iter().find(|m| m.entry.key == "site");
        first.map_or("", |m| m.name.as_str())
    }

    fn is_two_site_cluster(&self) -> bool {
        self.members.len() == 2 && self.members.iter().all(|m| m.entry.key == "site")
    }

    /// True if the ticket gets `loss-policy = "freeze"`, which keeps it running through a partition
    /// as in booth. This applies to the manual tickets of a two-site cluster. Under a cluster
    /// manager, either all tickets freeze or none does, so all must be manual.
    fn uses_freeze_policy(&self, ticket: &BoothTicket) -> bool {
        let all_manual = self.conf.tickets.iter().all(|t| t.is_manual);
        self.is_two_site_cluster()
            && ticket.is_manual
            && (all_manual || self.args.manager == ManagerArg::None)
    }

    fn explicit_stop_budget(&self, ticket: &BoothTicket) -> Option<Duration> {
        let time = self.resource_stop_time(ticket);
        (!time.is_zero() && time < self.timing.stop_budget).then_some(time)
    }

    /// Returns the ticket's `attr-prereq` conditions that the `require` key of agent.toml can
    /// express, which are those with `eq` and a valid attribute name. If an attribute appears
    /// twice, its first value wins.
    fn required_attributes(&self, ticket_index: usize) -> BTreeMap<&str, &str> {
        let mut required = BTreeMap::new();
        for entry in self.conf.effective_entries(Section::Ticket(ticket_index), "attr-prereq") {
            if let Ok(p) = AttributePrerequisite::parse(&entry.value)
                && p.must_equal
                && p.attribute.parse::<AttributeName>().is_ok()
            {
                required.entry(p.attribute).or_insert(p.value);
            }
        }
        required
    }

    fn render_agent_toml(&self) -> String {
        let (file, mut output) = (self.conf, ConfigWriter::default());
        output.push_toml_key("tenant", derive_tenant_name(file, &self.args.file));
        let local_site = self.members[self.local_member_index].name.as_str();
        output.push_toml_key("site", local_site);
        output.push_toml_key("data", "/var/lib/tierce");
        if local_site == self.ca_site() {
            output.push_line(&format!(
                "# Here `{}` creates the authority, which renews all certificates.",
                Verb::Init
            ));
            output.push_toml_key("ca", DEFAULT_CA_DIR);
        }
        let has_ipv6 = self.members.iter().any(|m| canonical_host(&m.entry.value).contains(':'));
        output.push_toml_key(
            "listen",
            format!("{}:{}", if has_ipv6 { "[::]" } else { "0.0.0.0" }, self.listen_port()),
        );
        output.push_toml_key("profile", self.profile.as_str());
        if self.args.manager != ManagerArg::None {
            output.push_blank_line();
            output.push_line("[cluster]");
            output.push_toml_key(
                "manager",
                if self.args.manager == ManagerArg::Tierce { "tierce" } else { "pacemaker" },
            );
        }
        if self.args.manager == ManagerArg::Pacemaker {
            output.push_blank_line();
            output.push_line("[guard]");
            output.push_toml_key("last-resort", "sysrq");
        }
        for member in &self.members {
            let KeyValueEntry { key, value, .. } = member.entry;
            output.push_blank_line();
            output.push_line("[[member]]");
            output.push_toml_key("name", member.name.as_str());
            output.push_toml_key("role", *key);
            output.push_toml_key("addresses", vec![self.member_address(value)]);
        }
        for (n, ticket) in file.tickets.iter().enumerate() {
            output.push_blank_line();
            self.write_ticket(&mut output, n, ticket);
        }
        output.into_string()
    }

    fn member_address(&self, host: &str) -> String {
        let host = canonical_host(host);
        let (open, close) = if host.contains(':') { ("[", "]") } else { ("", "") };
        format!("{open}{host}{close}:{}", self.listen_port())
    }

    fn write_ticket(&self, output: &mut ConfigWriter, ticket_index: usize, ticket: &BoothTicket) {
        let (budget, required) =
            (self.explicit_stop_budget(ticket), self.required_attributes(ticket_index));
        output.push_line("[[ticket]]");
        output.push_toml_key("name", ticket.name.as_str());
        output.push_toml_key("mode", if ticket.is_manual { "manual" } else { "auto" });
        if self.uses_freeze_policy(ticket) {
            output.push_line(
                "# It keeps running when the other site is away: docs/how-to/two-sites.md.",
            );
            output.push_toml_key("loss-policy", "freeze");
        }
        if !ticket.is_manual {
            output.push_line(
                "# booth moves a ticket whenever it is lost; \
                without this line, once an hour at the most.",
            );
            output.push_toml_key("one-move-per", "0s");
        }
        if let Some(budget) = budget {
            output.push_toml_key("stop-budget", Span(budget).to_string());
        }
        if !required.is_empty() {
            let required = required.iter().map(|(k, v)| ((*k).to_owned(), (*v).into()));
            output.push_toml_key("require", required.collect::<toml::Table>());
        }
        for entry in
            self.conf.effective_entries(Section::Ticket(ticket_index), "before-acquire-handler")
        {
            output.push_blank_line();
            output.push_line("[[ticket.gate]]");
            output.push_toml_key("handler", split_words(&entry.value).collect::<Vec<_>>());
        }
    }

    fn compare_failover_times(&self, ticket: &BoothTicket) -> FailoverTimesComparison {
        let budget = self.explicit_stop_budget(ticket).unwrap_or(self.timing.stop_budget);
        let mut after = FailoverTimes::for_tierce(
            &self.timing,
            budget,
            ticket.is_manual || self.is_two_site_cluster(),
        );
        after.tolerated_partition.take_if(|_| self.uses_freeze_policy(ticket));
        FailoverTimesComparison {
            ticket_name: ticket.name.clone(),
            before: FailoverTimes::for_booth(ticket),
            after,
        }
    }
}

impl FailoverTimes {
    pub(super) fn for_tierce(timing: &Timing, stop_budget: Duration, manual: bool) -> Self {
        let cut = Some(timing.max_tolerated_outage(stop_budget));
        Self {
            worst_takeover: (!manual).then(|| worst_takeover_time(timing)),
            tolerated_partition: cut,
        }
    }

    /// In booth, a manual ticket never expires.
    pub(super) fn for_booth(ticket: &BoothTicket) -> Self {
        let if_automatic = |time| (!ticket.is_manual).then_some(time);
        Self {
            worst_takeover: if_automatic(ticket.worst_takeover_time()),
            tolerated_partition: if_automatic(ticket.longest_tolerated_partition()),
        }
    }
}

#[cfg(test)]
mod tests;
