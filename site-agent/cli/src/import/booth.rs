//! booth.conf → agent.toml: names, times, and what became of each key.

mod became;
pub(super) mod file;
mod values;

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::{Args, ValueEnum};
use tierce_cib::views::endings::endings;
use tierce_config::{Level, Span};
use tierce_remedy::{Verb, remedy};
use tierce_ticket::ids::{AttributeName, MemberName};
use tierce_ticket::timing::{Profile, Timing, show};

use self::file::{Entry, File, Part, Ticket};
use self::values::{Prerequisite, words};
use super::page::Page;
use super::{
    Compared, ImportNote, Made, To, Worth, checked, profiles, read, refused, uncopied, usage,
};
use crate::Ctx;
use crate::cib::load;
use crate::codes::Exit;
use crate::failure::Failure;
use tierce_output::args::pair;

/// Where `tierce init` puts the authority.
const AUTHORITY: &str = "/etc/tierce/ca";

/// What a booth.conf does not say.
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
    #[arg(long = "name", value_name = "ADDRESS=NAME", value_parser = pair)]
    names: Vec<(String, String)>,
    /// The cluster manager that runs the resources at this site.
    #[arg(long, value_enum, value_name = "WORD", default_value = "pacemaker")]
    manager: Manager,
    /// The lease times [default: the most cautious profile that is no slower than booth].
    #[arg(long, value_name = "PROFILE", value_parser = profiles())]
    profile: Option<String>,
    /// The CIB of this site. Its stop timeouts replace booth's acquire-after.
    #[arg(long, value_name = "FILE")]
    cib: Option<PathBuf>,
    #[command(flatten)]
    to: To,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Manager {
    /// The existing Pacemaker cluster.
    Pacemaker,
    /// Tierce's own cluster of the site's nodes.
    Tierce,
    /// No cluster manager. Use this to try Tierce beside booth, or for a single machine with
    /// [[ticket.resource]].
    None,
}

pub(super) fn run(ctx: &Ctx, args: &BoothArgs) -> Result<Exit, Failure> {
    make(&read(&args.file)?, args)?.deliver(ctx, args.to.to.as_deref())
}

fn make(text: &str, args: &BoothArgs) -> Result<Made, Failure> {
    let file = File::read(text).map_err(|w| refused(&args.file, w.line, &w.what, &w.next))?;
    let members = members(&file, &args.names)?;
    let own = own(&members, args)?;
    let (profile, slow) = profile(&file.tickets, args.profile.as_deref());
    let stops = stops(args.cib.as_deref())?;
    let import =
        Import { file: &file, args, members, own, profile, timing: profile.timing(), stops };
    let page = import.page();
    checked(&page)?;
    let mut findings: Vec<ImportNote> = file.entries.iter().map(|e| import.finding(e)).collect();
    findings.extend(import.unsaid());
    findings.extend(slow.map(|what| ImportNote::new(None, "profile", Level::Warning, what)));
    let tickets: Vec<Compared> = file.tickets.iter().map(|t| import.compare(t)).collect();
    findings.extend(sooner(&tickets, profile));
    findings.extend(uncopied(text));
    Ok(Made { text: page, findings, tickets, ..Made::default() })
}

// ----- names ---------------------------------------------------------------------------------

struct Member<'a> {
    entry: &'a Entry,
    name: String,
    /// Nobody has named it.
    numbered: bool,
}

fn is_name(text: &str) -> bool {
    text.parse::<MemberName>().is_ok()
}

fn members<'a>(file: &'a File, given: &[(String, String)]) -> Result<Vec<Member<'a>>, Failure> {
    let all = || file.entries.iter().filter(|e| matches!(e.key, "site" | "arbitrator"));
    for (address, name) in given {
        if !all().any(|e| e.value == *address) {
            let known: Vec<&str> = all().map(|e| e.value.as_str()).collect();
            let next = remedy!("its members are {}", known.join(", "));
            return Err(usage(
                "booth",
                format!("--name: no member has the address {address}"),
                next,
            ));
        }
        if let Err(e) = name.parse::<MemberName>() {
            return Err(usage(
                "booth",
                format!("--name: {name:?} is refused: {}", e.why),
                remedy!("use {}", e.allowed),
            ));
        }
    }
    let mut members: Vec<Member<'_>> = Vec::new();
    for entry in all() {
        let given = given
            .iter()
            .find(|(address, _)| *address == entry.value)
            .map(|(_, name)| name.as_str());
        let beside = entry.beside.as_deref().map(|text| text.trim_matches(['#', ' ', '\t']));
        let host = entry.value.split('.').next().filter(|_| entry.value.parse::<IpAddr>().is_err());
        let free = |name: &&str| is_name(name) && members.iter().all(|m| m.name != **name);
        let found = given.or(beside.filter(free)).or(host.filter(free));
        let count = members.iter().filter(|m| m.entry.key == entry.key).count();
        let mut numbered = (count + 1..).map(|n| format!("{}-{n}", entry.key));
        let name = found.map(str::to_owned).or_else(|| numbered.find(|name| free(&name.as_str())));
        let name = name.unwrap_or_default();
        let numbered = found.is_none();
        members.push(Member { entry, name, numbered });
    }
    Ok(members)
}

/// An address as others write it: IPv4 without its form for IPv6.
fn plain(host: &str) -> String {
    let address = host.parse::<IpAddr>();
    address.map_or_else(|_| host.to_owned(), |ip| ip.to_canonical().to_string())
}

/// Which of them the file is for.
fn own(members: &[Member<'_>], args: &BoothArgs) -> Result<usize, Failure> {
    let sites: Vec<String> = members
        .iter()
        .filter(|m| m.entry.key == "site")
        .map(|m| format!("{} ({})", m.name, m.entry.value))
        .collect();
    if sites.is_empty() {
        let next =
            remedy!("is this the whole file? it needs a line site=\"ADDRESS\" for each site");
        return Err(usage("booth", "the file names no site", next));
    }
    let next = remedy!("--site with one of {}", sites.join(", "));
    let Some(site) = &args.site else {
        return Err(usage("booth", "--site is missing: every site has a file of its own", next));
    };
    match members.iter().position(|m| m.name == *site || m.entry.value == *site) {
        None => Err(usage("booth", format!("--site: {site} is no member of this booth"), next)),
        Some(n) if members[n].entry.key == "arbitrator" => Err(usage(
            "booth",
            format!("{site} is an arbitrator, which has no such file"),
            remedy!("run tierce-arbitrator there: docs/moving.md says how"),
        )),
        Some(n) => Ok(n),
    }
}

/// booth's own name, as a tenant may be called.
fn tenant(file: &File, path: &Path) -> String {
    let stem = path.file_stem().map(|stem| stem.to_string_lossy().into_owned());
    let name = file.one("name").filter(|name| !name.is_empty()).map(str::to_owned).or(stem);
    let name = name.unwrap_or_default().to_ascii_lowercase();
    let plain: String =
        name.chars().map(|c| if c.is_ascii_alphanumeric() { c } else { '-' }).take(32).collect();
    let plain = plain.trim_matches('-');
    if plain.is_empty() { "booth".to_owned() } else { plain.to_owned() }
}

// ----- times ---------------------------------------------------------------------------------

fn worst(timing: &Timing) -> Duration {
    timing.worst_takeover(timing.rtt_max, Duration::ZERO)
}

/// The profile, and what is to be said if it is slower than booth was.
fn profile(tickets: &[Ticket], named: Option<&str>) -> (Profile, Option<String>) {
    let fastest = tickets.iter().filter(|t| !t.manual).map(Ticket::takeover).min();
    let named = Profile::ALL.into_iter().find(|p| Some(p.word()) == named);
    let fits = |p: &Profile| fastest.is_none_or(|booth| worst(&p.timing()) <= booth);
    let chosen = match (named, fastest) {
        (Some(named), _) => named,
        (None, None) => Profile::Wan,
        (None, Some(_)) => Profile::ALL.into_iter().rfind(fits).unwrap_or(Profile::MetroFast),
    };
    let slow = (!fits(&chosen)).then(|| {
        let (ours, booth) = (worst(&chosen.timing()), fastest.unwrap_or_default());
        let better = if chosen == Profile::MetroFast {
            "there is no faster profile"
        } else {
            "without --profile the fitting one is taken"
        };
        format!(
            "a takeover takes up to {} with {chosen}, and {} with booth; {better}",
            show(ours),
            show(booth)
        )
    });
    (chosen, slow)
}

/// How long what depends on each ticket takes to stop, by the site's CIB.
fn stops(cib: Option<&Path>) -> Result<BTreeMap<String, Duration>, Failure> {
    let Some(cib) = cib else { return Ok(BTreeMap::new()) };
    let doc = load(cib)?;
    Ok(endings(&doc).into_iter().map(|(name, ending)| (name.to_owned(), ending.time)).collect())
}

/// The tickets that a shorter cut than with booth stops.
fn sooner(tickets: &[Compared], profile: Profile) -> Option<ImportNote> {
    let cut = |worth: &Worth| worth.cut.unwrap_or(Duration::MAX);
    let sooner = tickets.iter().filter(|t| cut(&t.after) < cut(&t.before));
    let names: Vec<&str> = sooner.map(|t| t.name.as_str()).collect();
    let longer = if profile == Profile::Cautious {
        "a longer promise in `timing`"
    } else {
        "a slower --profile"
    };
    let what = format!(
        "a site that is cut off stops what depends on {} sooner than with booth: see LONGEST CUT \
         below; {longer} gives more time",
        names.join(", ")
    );
    (!names.is_empty()).then(|| ImportNote::new(None, "longest cut", Level::Warning, what))
}

/// What a ticket's `acquire-after` leaves for stopping. booth counts it from when others take the
/// lease for ended, up to a renewal early; our own export adds that renewal.
fn time_to_stop(ticket: &Ticket, ours: bool) -> Duration {
    let renewal = if ours { ticket.renewal() } else { Duration::ZERO };
    ticket.acquire_after.saturating_sub(renewal)
}

// ----- the file ------------------------------------------------------------------------------

struct Import<'a> {
    file: &'a File,
    args: &'a BoothArgs,
    members: Vec<Member<'a>>,
    own: usize,
    profile: Profile,
    timing: Timing,
    /// By the CIB, if it was given.
    stops: BTreeMap<String, Duration>,
}

impl Import<'_> {
    /// booth's own port is taken as long as both run.
    fn port(&self) -> u16 {
        let booth = self.file.one("port").and_then(values::port).unwrap_or(9929);
        booth.checked_add(1).unwrap_or(9930)
    }

    /// How long what depends on it may take to stop: by the CIB, otherwise by booth's times.
    fn time_to_stop(&self, ticket: &Ticket) -> Duration {
        let by_cib = self.stops.get(&ticket.name).copied();
        by_cib.unwrap_or_else(|| time_to_stop(ticket, self.file.ours))
    }

    /// The first site makes the certificates of all.
    fn authority(&self) -> &str {
        let first = self.members.iter().find(|m| m.entry.key == "site");
        first.map_or("", |m| m.name.as_str())
    }

    fn is_pair(&self) -> bool {
        self.members.len() == 2 && self.members.iter().all(|m| m.entry.key == "site")
    }

    /// Whether the ticket outlives a cut. The tickets of a cluster do so together or not at all.
    fn freezes(&self, ticket: &Ticket) -> bool {
        let all = self.file.tickets.iter().all(|t| t.manual);
        self.is_pair() && ticket.manual && (all || self.args.manager == Manager::None)
    }

    fn budget(&self, ticket: &Ticket) -> Option<Duration> {
        let time = self.time_to_stop(ticket);
        (!time.is_zero() && time < self.timing.stop_budget).then_some(time)
    }

    /// Conditions that `require` can say, once each.
    fn required(&self, n: usize) -> BTreeMap<&str, &str> {
        let mut required = BTreeMap::new();
        for entry in self.file.all(Part::Ticket(n), "attr-prereq") {
            if let Ok(p) = Prerequisite::read(&entry.value)
                && p.equal
                && p.name.parse::<AttributeName>().is_ok()
            {
                required.entry(p.name).or_insert(p.value);
            }
        }
        required
    }

    fn page(&self) -> String {
        let (file, mut page) = (self.file, Page::default());
        page.key("tenant", tenant(file, &self.args.file));
        let own = self.members[self.own].name.as_str();
        page.key("site", own);
        page.key("data", "/var/lib/tierce");
        if own == self.authority() {
            page.line(&format!(
                "# Here `{}` makes the authority, which renews all certificates.",
                Verb::Init
            ));
            page.key("ca", AUTHORITY);
        }
        let six = self.members.iter().any(|m| plain(&m.entry.value).contains(':'));
        page.key("listen", format!("{}:{}", if six { "[::]" } else { "0.0.0.0" }, self.port()));
        page.key("profile", self.profile.word());
        if self.args.manager != Manager::None {
            page.gap();
            page.line("[cluster]");
            page.key(
                "manager",
                if self.args.manager == Manager::Tierce { "tierce" } else { "pacemaker" },
            );
        }
        if self.args.manager == Manager::Pacemaker {
            page.gap();
            page.line("[guard]");
            page.key("last-resort", "sysrq");
        }
        for member in &self.members {
            let Entry { key, value, .. } = member.entry;
            page.gap();
            page.line("[[member]]");
            page.key("name", member.name.as_str());
            page.key("role", *key);
            page.key("addresses", vec![self.address(value)]);
        }
        for (n, ticket) in file.tickets.iter().enumerate() {
            page.gap();
            self.ticket(&mut page, n, ticket);
        }
        page.text()
    }

    fn address(&self, host: &str) -> String {
        let host = plain(host);
        let (open, close) = if host.contains(':') { ("[", "]") } else { ("", "") };
        format!("{open}{host}{close}:{}", self.port())
    }

    fn ticket(&self, page: &mut Page, n: usize, ticket: &Ticket) {
        let (budget, required) = (self.budget(ticket), self.required(n));
        page.line("[[ticket]]");
        page.key("name", ticket.name.as_str());
        page.key("mode", if ticket.manual { "manual" } else { "auto" });
        if self.freezes(ticket) {
            page.line("# It keeps running when the other site is away: docs/two-sites.md.");
            page.key("loss-policy", "freeze");
        }
        if !ticket.manual {
            page.line(
                "# booth moves a ticket whenever it is lost; \
                without this line, once an hour at the most.",
            );
            page.key("one-move-per", "0s");
        }
        if let Some(budget) = budget {
            page.key("stop-budget", Span(budget).to_string());
        }
        if !required.is_empty() {
            let required = required.iter().map(|(k, v)| ((*k).to_owned(), (*v).into()));
            page.key("require", required.collect::<toml::Table>());
        }
        for entry in self.file.all(Part::Ticket(n), "before-acquire-handler") {
            page.gap();
            page.line("[[ticket.gate]]");
            page.key("handler", words(&entry.value).collect::<Vec<_>>());
        }
    }

    fn compare(&self, ticket: &Ticket) -> Compared {
        let budget = self.budget(ticket).unwrap_or(self.timing.stop_budget);
        let mut after = Worth::here(&self.timing, budget, ticket.manual || self.is_pair());
        after.cut.take_if(|_| self.freezes(ticket));
        Compared { name: ticket.name.clone(), before: Worth::with_booth(ticket), after }
    }
}

impl Worth {
    /// With our times.
    pub(super) fn here(timing: &Timing, stop_budget: Duration, manual: bool) -> Self {
        let cut = Some(timing.blip_budget(stop_budget));
        Self { takeover: (!manual).then(|| worst(timing)), cut }
    }

    /// With booth's, where a manual ticket never expires.
    pub(super) fn with_booth(ticket: &Ticket) -> Self {
        let of = |time| (!ticket.manual).then_some(time);
        Self { takeover: of(ticket.takeover()), cut: of(ticket.longest_cut()) }
    }
}

#[cfg(test)]
mod tests;
