//! Every bound of the agent in one place, each with the reason for its number. The runner's are in
//! `runner::limits`, the protocol's in `tierce_ticket::limits`.

use std::time::Duration;

/// A node that follows asks again after this long when nobody has answered.
pub const FOLLOW_RETRY: Duration = Duration::from_millis(100);
/// Clients of the control socket at once; a client that waits for a move keeps its place.
pub const MAX_CLIENTS: usize = 64;
/// Longest request line: a policy with 64 required attributes at their longest stays below.
pub const MAX_REQUEST_BYTES: usize = 256 * 1024;
/// A client must send its request within this time.
pub const REQUEST_WAIT: Duration = Duration::from_secs(10);
/// A client must take its answer within this time.
pub const ANSWER_WAIT: Duration = Duration::from_secs(30);
/// Longest wait that a client may ask for: a day.
pub const MAX_WAIT: Duration = Duration::from_hours(24);
/// A client that waits hears what for after this long, and again this often.
pub const PROGRESS_EVERY: Duration = Duration::from_secs(1);
/// A grant waits this long for a ticket that the file has and the ledger lacks.
pub const TICKET_APPEARS: Duration = Duration::from_secs(4);
/// Events of one decision that are logged one by one: the loss of a site is one decision on all of
/// its tickets, and their resources wait while lines are written. The history has all.
pub const LOGGED_EVENTS: usize = 64;
/// How often to check whether a site that was switched off may get its power back.
pub const SETTLED_EVERY: Duration = Duration::from_millis(200);
/// Copies of the flight recorder that may wait: as many as may be made in a row.
pub const DUMPS_WAITING: usize = 4;
/// The free space that an automatic dump needs: four times its size.
pub const DUMP_ROOM_BYTES: u64 = 16 * 1024 * 1024;
/// Freed blocks of at least this size return to the system. It is glibc's initial value.
pub const LARGE_BLOCK_BYTES: i32 = 128 * 1024;
/// Heaps of the allocator: one for the thread that does the work, one for all others.
pub const MAX_HEAPS: i32 = 2;
/// How often free pages of the heap go back to the system.
pub const TRIM_EVERY: Duration = Duration::from_secs(10);
/// Decisions in one answer.
pub const MAX_HISTORY: u32 = 10_000;

/// An agent whose disk is full looks this often whether there is room again.
pub const ROOM_EVERY: Duration = Duration::from_secs(1);
/// The extra time that it requests from its service manager at each check, so it does not look
/// hung.
pub const ROOM_PATIENCE: Duration = Duration::from_secs(30);

/// A command looks this long for the agent that acts: a hand-over fits into it.
pub const RELAY_PATIENCE: Duration = Duration::from_secs(3);
/// How long it tries the node that acted last, before it tries all nodes.
pub const RELAY_AGAIN: Duration = Duration::from_millis(250);
/// An agent that hands over to another node waits at most this long for one more renewal.
pub const LAST_RENEWAL: Duration = Duration::from_secs(1);
/// An agent that stands by tries so often to reach its node again.
pub const TURN_RETRY: Duration = Duration::from_millis(100);
/// An agent of a site of many nodes looks this often whether it has a link to the other members.
pub const UPLINK_LOOK: Duration = Duration::from_millis(100);
/// It trusts a result after this many checks in a row agree.
pub const UPLINK_LOOKS: u32 = 3;
/// For these looks, the members' names are resolved again after this long.
pub const RESOLVE_AGAIN: Duration = Duration::from_secs(10);
/// An agent acts at least this long before it yields. By then the CIB says who else stands by.
pub const SHORTEST_TURN: Duration = Duration::from_secs(7);
/// Writes to the site's journal that may be under way: as many as a member may have.
pub const TURN_QUEUE: usize = 2_048;

/// Tickets with metric series of their own, the first by name, of some fifteen series each;
/// counts are of all.
pub const MAX_LABELLED_TICKETS: usize = 1_000;
/// A scrape's text is used again for this long, so that many scrapers cost what one does.
pub const SCRAPE_LIFE: Duration = Duration::from_secs(1);

/// Alarms kept for status.
pub const MAX_ALARMS: usize = 64;
/// Requests of clients to the main loop that may wait (reload, stop).
pub const MAX_REQUESTS: usize = 16;
/// Rows that may wait for the history's thread: a batch of a dead site with every ticket, twice.
pub const HISTORY_QUEUE: usize = 1_024;
/// How often the history's file is synced. This bounds what must be rebuilt after a power cut.
pub const HISTORY_SYNC: Duration = Duration::from_mins(1);

/// The most tickets for which status shows each site's eligibility. For the rest, use
/// `tickets show`. Each costs a few microseconds on the member's task, which must renew leases.
pub const MAX_ELIGIBILITY: usize = 256;
/// Commands of the agent itself that are under way at once (making tickets, telling results).
pub const OWN_COMMANDS: usize = 32;
/// Attempts to tell the cluster that a granted ticket runs.
pub const TELL_ATTEMPTS: u32 = 5;
/// What changed in the registry is gathered for this long before the runner hears of it.
pub const GATHER: Duration = Duration::from_millis(20);
/// The main loop looks around this often: missing tickets, tickets to be handed over.
pub const LOOK_AROUND: Duration = Duration::from_secs(1);
/// A file whose lease times are not in force is compared with the others' this often.
pub(crate) const FILES_AGAIN: Duration = Duration::from_secs(5);
/// The pause between two decisions on a hand-over, and the least time for a failed stop to recover.
pub const HAND_OVER_AGAIN: Duration = Duration::from_secs(5);
/// A site keeps a ticket that has come back this long before it tries a site that has failed too.
pub const HANDOVER_BACKOFF: Duration = Duration::from_secs(20);
/// Each further hand-over doubles that wait, up to this.
pub const MAX_HANDOVER_BACKOFF: Duration = Duration::from_mins(10);
/// A hand-over has helped if this site needs no other one for so long.
pub const HANDOVER_MEMORY: Duration = Duration::from_hours(1);
/// After a failed start a site waits this long before it tries again.
/// Each failure doubles the wait.
pub const RETRY_FIRST: Duration = Duration::from_secs(10);
/// The longest such wait: a repaired service is back within this time without a command.
pub const RETRY_LONGEST: Duration = Duration::from_mins(1);
/// How long a move or a revoke waits for a site to withdraw a fault. A repaired standby needs one
/// probe at the default interval, and a round of publishing.
pub const REPORT_REFRESH_TIMEOUT: Duration = Duration::from_secs(12);
/// Least time between two rounds of publishing this site's faults.
pub const PUBLISH_PAUSE: Duration = Duration::from_millis(100);
/// Findings in one status. The loss of a site can make one for each ticket.
pub const MAX_FINDINGS: usize = 100;
/// An agent that starts sends no alert for anything older.
pub const ALERT_BACKLOG: Duration = Duration::from_mins(1);
/// The longest pause between two looks for changes that need an alert.
pub const ALERT_PAUSE: Duration = Duration::from_secs(5);
/// The fence devices of other sites are asked this often whether they work.
pub const MONITOR_DEVICES: Duration = Duration::from_mins(1);
/// After its stops have ended or failed, a leaving agent waits for one stop budget and this long.
pub const LEAVE_GRACE: Duration = Duration::from_secs(5);
/// The member must answer a look within this time, or the service manager's watchdog is not fed.
pub const MEMBER_ANSWERS: Duration = Duration::from_secs(2);
/// A disk write when none was measured yet.
pub const ASSUMED_FSYNC: Duration = Duration::from_millis(2);

/// What is asked for a report answers within this time, or not at all.
pub const REPORT_ASKS: Duration = Duration::from_secs(4);
/// Longest answer of a command in a report.
pub const REPORT_TEXT_BYTES: usize = 8 << 20;
/// Clients must reach a service within this time after its start, or the ticket moves away.
pub const REACH_WAIT: Duration = Duration::from_secs(10);

/// How often a copy is observed. Each change costs one entry in the ledger.
pub const COPY_POLL: Duration = Duration::from_secs(1);
/// The same right after the ticket or a site has changed.
pub const COPY_POLL_SOON: Duration = Duration::from_millis(40);
/// How long the first grant waits for a copy whose server is starting.
pub const COPY_STARTUP_TIMEOUT: Duration = Duration::from_mins(1);
/// How long an ordinary action of a data driver may take.
pub const COPY_ACTION: Duration = Duration::from_secs(10);
/// How long a copy's task waits for the ledger before it observes the store again.
pub const COPY_COMMIT: Duration = Duration::from_secs(2);
/// Steps in one round of a copy's task: each kind of action, with a report after it.
pub const COPY_STEPS: usize = 12;
/// How often a refused promotion or report is sent again. The pauses add up to 2.5 s.
pub const COMMIT_TRIES: u32 = 6;
/// The polls over which the write rate is taken for an estimated ceiling.
pub const RATE_SAMPLES: usize = 10;
/// The room below the ceiling of an idle primary, if `max-loss` is zero or a time.
pub const LEAST_RESERVE_BYTES: u64 = 64 * 1024;
/// The same for a store that counts transactions.
pub const LEAST_RESERVE_TRANSACTIONS: u64 = 100;
/// How long a planned move waits for the successor's copy before it is called off (D4).
pub const CATCH_UP: Duration = Duration::from_secs(10);
/// How long any other release waits for a standby. It must fit into [`LEAVE_GRACE`].
pub const LAST_REPORT: Duration = Duration::from_secs(3);
/// The copies of a node count as unknown when its agent has not asked for so long.
pub const NODE_UNHEARD: Duration = Duration::from_secs(5);
/// How often a node compares the ranks of its copies with its attributes in the CIB.
pub const RANK_EVERY: Duration = Duration::from_millis(250);
/// How long `ocf:tierce:primary` waits for an agent that restarts.
pub const AGENT_RETURNS: Duration = Duration::from_secs(2);
/// How long its monitor waits for the agent's answer.
pub const AGENT_PING: Duration = Duration::from_millis(200);
/// Its monitor fails when the agent has not answered for so long.
pub const AGENT_AWAY: Duration = Duration::from_secs(10);
/// How long its monitor lets the store's own cluster elect another copy.
pub const STORE_ELECTS: Duration = Duration::from_secs(20);
/// An elected copy keeps its rank this long while its state is unknown. Patroni's least `ttl` is
/// longer, so a member that has died delays no election.
pub const ELECTION_GRACE: Duration = Duration::from_secs(15);
/// How long a demotion on a node waits for a start of the store that is under way.
pub const DEMOTE_WAIT: Duration = Duration::from_millis(500);
/// The longest pause after a rewind or a seed has failed.
pub const REJOIN_AGAIN: Duration = Duration::from_secs(30);
/// How long a rewind or a seed may take.
pub const REJOIN_LONGEST: Duration = Duration::from_hours(72);

/// Bytes of a handler's output that are kept, for the reason that is shown.
pub const MAX_HANDLER_OUTPUT: usize = 4_096;
/// Programs run from a handler that is a directory.
pub const MAX_HANDLER_PARTS: usize = 64;
/// Requests that wait for a copy's task.
pub const COPY_REQUESTS: usize = 4;
/// How often a request looks whether the copy's task has started.
pub const COPY_TASK_LOOK: Duration = Duration::from_millis(50);
