//! Every bound of the backends, with its reason.

use std::time::Duration;

/// The site's cluster takes the news of a lease within this time.
pub(crate) const CLUSTER_ANSWER: Duration = Duration::from_secs(1);
/// A cluster that is idle and has started nothing for this long is not going to.
pub(crate) const CLUSTER_IDLE: Duration = Duration::from_secs(5);
/// So long a grant waits until the other nodes let the service run, too.
pub(crate) const NODES_JOIN: Duration = Duration::from_secs(1);
/// A node that follows asks at least this often what may run.
pub(crate) const NODE_ASKS: Duration = Duration::from_millis(200);
/// A node that was not heard for so long is not waited for.
pub(crate) const NODE_SILENT: Duration = Duration::from_secs(1);
/// Pause between two looks whether a cluster has started or stopped something.
pub(crate) const CLUSTER_LOOK: Duration = Duration::from_millis(100);
/// The time between two observations of Pacemaker's units while its CIB stays the same.
pub(crate) const UNIT_CHECK: Duration = Duration::from_secs(5);
/// The time for all nodes to remove the drop-ins of a unit that has left its ticket.
pub(crate) const UNIT_UNBIND: Duration = Duration::from_secs(3);
