//! The commands of the `tierce` program that messages recommend.

use std::fmt::{self, Display};

/// A value that may be used as a ticket's name in a command. `MemberName` does not implement it, so
/// swapped arguments fail to compile.
pub trait TicketArg: Display {}

/// A value that may be used as a member's name in a command. `TicketName` does not implement it, so
/// swapped arguments fail to compile.
pub trait MemberArg: Display {}

// Plain strings are accepted too, because the API's views hold names as text, and a message may
// show a placeholder such as `SITE`.
impl TicketArg for str {}
impl TicketArg for String {}
impl<T: TicketArg + ?Sized> TicketArg for &T {}
impl MemberArg for str {}
impl MemberArg for String {}
impl<T: MemberArg + ?Sized> MemberArg for &T {}

/// Generates the enum `Tierce`, its `Display` and its `EXAMPLES` from one table. A test feeds the
/// examples to the command-line parser, so no variant can name a command that does not exist.
macro_rules! commands {
    ($($variant:ident $(($($argument:ident: $kind:ident),+))? = $line:literal,)+) => {
        /// A command line of the `tierce` program. `Display` renders it.
        #[derive(Clone, Copy)]
        pub enum Tierce<'a> {$(
            #[doc = concat!("`tierce ", $line, "`")]
            $variant $(($(&'a (dyn $kind + Sync)),+))?,
        )+}

        impl Tierce<'static> {
            /// Every variant once. Each argument has its own name as its value.
            pub const EXAMPLES: &'static [Self] =
                &[$(Self::$variant $(($(&stringify!($argument)),+))?,)+];
        }

        impl Display for Tierce<'_> {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("tierce ")?;
                match self {
                    $(Self::$variant $(($($argument),+))? => write!(f, $line),)+
                }
            }
        }
    };
}

impl fmt::Debug for Tierce<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        Display::fmt(self, f)
    }
}

commands! {
    Version = "--version",
    AlertsTest = "alerts test",
    CibDiffPatch(old: Display, new: Display) = "cib diff {old} {new} --patch",
    CibExplain(resource: Display, file: Display) = "cib explain {resource} {file}",
    CibPatchHelp = "cib patch --help",
    CibShow = "cib show",
    CibShowHelp = "cib show --help",
    CibShowResources = "cib show --resources",
    CibShowFileResources(file: Display) = "cib show --resources {file}",
    CibShowSection(section: Display) = "cib show --section {section}",
    CibShowFileXpath(file: Display, xpath: Display) = "cib show {file} --xpath {xpath}",
    CibShowXpath(xpath: Display) = "cib show --xpath {xpath}",
    CibUpgrade = "cib upgrade",
    CibVerify = "cib verify",
    CibVerifyFile(file: Display) = "cib verify {file}",
    Cluster = "cluster",
    ClusterAddHelp = "cluster add --help",
    ClusterAddFence(node: Display) = "cluster add fence AGENT {node}:NAME=VALUE",
    ClusterAddPrimary(ticket: TicketArg) = "cluster add primary --ticket {ticket}",
    ClusterAddService(name: Display, agent: Display, ticket: TicketArg) =
        "cluster add service {name} {agent} --ticket {ticket}",
    ClusterCleanupAll = "cluster cleanup",
    ClusterCleanup(resource: Display) = "cluster cleanup {resource}",
    ClusterClearMove(resource: Display) = "cluster clear-move {resource}",
    ClusterHelp = "cluster --help",
    ClusterPushDryRun(file: Display) = "cluster push --dry-run {file}",
    ClusterPushForce(file: Display) = "cluster push --force {file}",
    ClusterPush(file: Display) = "cluster push {file}",
    ClusterEndMaintenance = "cluster set --maintenance off",
    ClusterEndNodeMaintenance(node: Display) = "cluster set --maintenance off --node {node}",
    ClusterEndResourceMaintenance(resource: Display) = "cluster set {resource} --maintenance off",
    ClusterSetTicket(resource: Display, ticket: TicketArg) =
        "cluster set {resource} --ticket {ticket}",
    ClusterSet(resource: Display, name: Display, value: Display) =
        "cluster set {resource} {name}={value}",
    ClusterStart(resource: Display) = "cluster start {resource}",
    ClusterTryHelp = "cluster try --help",
    ConfigAdvise = "config advise",
    ConfigCheck = "config check",
    ConfigCheckConfig(file: Display) = "config check --config {file}",
    ConfigCheckFile(file: Display) = "config check {file}",
    ConfigDiff = "config diff",
    ConfigReload = "config reload",
    ConfigShow = "config show",
    ConfigShowFile(file: Display) = "config show {file}",
    DataRestart(ticket: TicketArg) = "data restart {ticket}",
    DataResume(ticket: TicketArg, copy: Display) = "data resume {ticket} --copy {copy}",
    DataSetupHelp = "data setup --help",
    DataSetupJoin(ticket: TicketArg, token: Display) = "data setup {ticket} --join {token}",
    Demo = "demo",
    DemoHelp = "demo --help",
    Dns = "dns",
    DnsShow(ticket: TicketArg) = "dns show {ticket}",
    DnsTest = "dns test",
    Doctor = "doctor",
    Drill = "drill",
    DrillCheckTicket(level: Display, ticket: TicketArg) =
        "drill run {level} --check --ticket {ticket}",
    DrillReportHelp = "drill report --help",
    DrillRunCheck(file: Display) = "drill run --check {file}",
    DrillRunHelp = "drill run --help",
    DrillRun(file: Display) = "drill run {file}",
    DrillRunLab = "drill run lab",
    DrillRunTo(level: Display, ticket: TicketArg, site: MemberArg) =
        "drill run {level} --ticket {ticket} --to {site}",
    DrillSchedule = "drill schedule",
    DrillSwitchOver(ticket: TicketArg) = "drill run switch-over --ticket {ticket}",
    FenceHistory = "fence history",
    FenceRecordHelp = "fence record --help",
    FenceTest = "fence test",
    Help = "help",
    InviteBorrower(ticket: TicketArg) = "invite --ticket {ticket}",
    InviteHelp = "invite --help",
    Invite(member: MemberArg) = "invite {member}",
    Join(invitation: Display) = "join {invitation}",
    JoinFromStdin(dir: Display) = "join - --dir {dir}",
    LabDown = "lab down",
    LabStatus = "lab status",
    LabTemplate = "lab template",
    LabUp = "lab up",
    Nodes = "nodes",
    NodesConfirmOffHelp = "nodes confirm-off --help",
    NodesConfirmOff(node: Display) = "nodes confirm-off {node} --note HOW_YOU_KNOW",
    NodesOnline(node: Display) = "nodes online {node}",
    NodesPowerOn(node: Display) = "nodes power-on {node}",
    NodesStandby(node: Display) = "nodes standby {node}",
    Pki = "pki",
    PkiCa(dir: Display) = "pki --ca {dir}",
    PkiDir(dir: Display) = "pki --dir {dir}",
    PkiHelp = "pki --help",
    PkiInit(tenant: Display, dir: Display) = "pki init --tenant {tenant} --dir {dir}",
    PkiIssue(member: MemberArg, ca: Display, role: Display, dir: Display) =
        "pki issue --name {member} --ca {ca} --role {role} --dir {dir}",
    PkiNewAuthority = "pki new-authority",
    PkiNewRingKey(file: Display) = "pki new-ring-key {file}",
    PkiRevokeCredential(ticket: TicketArg, name: Display) =
        "pki revoke --ticket {ticket} --name {name}",
    PkiRevoke(dir: Display, member: MemberArg) = "pki revoke --ca {dir} --name {member}",
    PkiRotate = "pki rotate",
    PkiRotateHelp = "pki rotate --help",
    Plan = "plan",
    PlanFile(file: Display) = "plan {file}",
    Report = "report",
    Route = "route",
    RouteTest = "route test",
    Run(ticket: TicketArg) = "run {ticket} -- COMMAND",
    SbdCreate = "sbd create",
    SbdCreateWatchdog(duration: Display) = "sbd create --watchdog {duration}",
    SbdHelp = "sbd --help",
    SbdList = "sbd list",
    SbdShow = "sbd show",
    Sites = "sites",
    SitesAdmitHelp = "sites admit --help",
    SitesAdmit(member: MemberArg) = "sites admit {member}",
    SitesConfirmOff(site: MemberArg) = "sites confirm-off {site} --note HOW_YOU_KNOW",
    SitesEvacuate(site: MemberArg) = "sites evacuate {site}",
    SitesFailback(site: MemberArg) = "sites failback {site}",
    SitesGoAlone = "sites go-alone",
    SitesRemove(member: MemberArg) = "sites remove {member}",
    SitesSetAttribute(site: MemberArg, name: Display, value: Display, ticket: TicketArg) =
        "sites set {site} --attribute {name}={value} --ticket {ticket}",
    Status = "status",
    StatusWatch = "status --watch",
    StatusWide = "status -o wide",
    Tickets = "tickets",
    TicketsGrant(ticket: TicketArg, site: MemberArg) = "tickets grant {ticket} --to {site}",
    TicketsGrantAcceptLoss(ticket: TicketArg, site: MemberArg, amount: Display) =
        "tickets grant {ticket} --to {site} --accept-loss {amount}",
    TicketsGrantForce(ticket: TicketArg, site: MemberArg) =
        "tickets grant {ticket} --to {site} --force",
    TicketsHelp = "tickets --help",
    TicketsHistory = "tickets history",
    TicketsMovePlan(ticket: TicketArg, site: MemberArg) =
        "tickets move --plan {ticket} --to {site}",
    TicketsMove(ticket: TicketArg, site: MemberArg) = "tickets move {ticket} --to {site}",
    TicketsMoveForce(ticket: TicketArg, site: MemberArg) =
        "tickets move {ticket} --to {site} --force",
    TicketsRemove(ticket: TicketArg) = "tickets remove {ticket}",
    TicketsReseed(ticket: TicketArg) = "tickets reseed {ticket}",
    TicketsResume(ticket: TicketArg) = "tickets resume {ticket}",
    TicketsRevokeExpire(ticket: TicketArg) = "tickets revoke --expire {ticket}",
    TicketsRevoke(ticket: TicketArg) = "tickets revoke {ticket}",
    TicketsRevokeForce(ticket: TicketArg) = "tickets revoke {ticket} --force",
    TicketsRewind(ticket: TicketArg) = "tickets rewind {ticket}",
    TicketsSet(ticket: TicketArg) = "tickets set {ticket}",
    TicketsSetRegrantLapse(ticket: TicketArg) = "tickets set {ticket} --regrant lapse",
    TicketsShow(ticket: TicketArg) = "tickets show {ticket}",
    TopOnce = "top --once",
    Trace = "trace",
    TraceDump = "trace dump",
    TraceShow(file: Display) = "trace show {file}",
    Web = "web",
    WebHost(name: Display) = "web --host {name}",
}

macro_rules! verbs {
    ($($variant:ident = $path:literal,)+) => {
        /// A command that a sentence names without its arguments. `Display` renders it.
        #[derive(Clone, Copy, Debug)]
        pub enum Verb {$(
            #[doc = concat!("`tierce ", $path, "`")]
            $variant,
        )+}

        impl Verb {
            pub const ALL: &[Self] = &[$(Self::$variant,)+];
        }

        impl Display for Verb {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(match self {
                    $(Self::$variant => concat!("tierce ", $path),)+
                })
            }
        }
    };
}

verbs! {
    CibExplain = "cib explain",
    CibLdapDiff = "cib ldap diff",
    CibLdapExport = "cib ldap export",
    ClusterAddFence = "cluster add fence",
    ClusterAddPrimary = "cluster add primary",
    ClusterPush = "cluster push",
    ClusterRestart = "cluster restart",
    ClusterTry = "cluster try",
    ConfigImport = "config import",
    Init = "init",
    Invite = "invite",
    Join = "join",
    NodesConfirmOff = "nodes confirm-off",
    NodesFence = "nodes fence",
    NodesRemove = "nodes remove",
    NodesStandby = "nodes standby",
    PkiIssue = "pki issue",
    TicketsGrant = "tickets grant",
    TicketsMove = "tickets move",
    TicketsReseed = "tickets reseed",
    TicketsRevoke = "tickets revoke",
    TicketsSet = "tickets set",
}
