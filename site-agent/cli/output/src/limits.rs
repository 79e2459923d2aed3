//! Timeouts and progress intervals for requests to a daemon.

use std::time::Duration;

/// The default of `--timeout`: a request fails if the daemon sends nothing for this long. A ledger
/// decision takes at most 10 s, and reports progress every second.
pub const DEFAULT_IDLE_TIMEOUT: Duration = Duration::from_secs(15);
/// The client gives up on a change after this time, even if the daemon keeps reporting progress. If
/// the request asks the daemon to wait, for example for the services to start, that waiting time is
/// added.
pub const CHANGE_REQUEST_TIMEOUT: Duration = Duration::from_mins(1);
/// If the daemon has sent nothing for this long after a request, the client prints that it is
/// waiting.
pub const WAITING_NOTICE_DELAY: Duration = Duration::from_secs(1);
/// If stderr is not a terminal, an unchanged progress message is repeated at this interval.
pub const PROGRESS_REPEAT_INTERVAL: Duration = Duration::from_secs(10);
