//! All metrics, by daemon. A name begins with `ha_cluster_` if the metric means the same as the one
//! of `ha_cluster_exporter`, so that existing dashboards keep working. All other names begin with
//! `tierce_`.

use crate::{Metric, MetricKind};

/// Declares a `static` for each metric, and `ALL`, which lists them.
macro_rules! metrics {
    ($($name:ident = $kind:ident $text:literal [$($label:literal),*] $help:literal;)*) => {
        $(
            #[doc = $help]
            pub static $name: Metric = Metric {
                name: $text,
                kind: MetricKind::$kind,
                labels: &[$($label),*],
                help: $help,
            };
        )*
        /// All metrics of this daemon, in declaration order.
        pub static ALL: &[&Metric] = &[$(&$name),*];
    };
}

/// The metrics of a site's agent. The label `site` is the agent's own site.
pub mod agent {
    use super::{Metric, MetricKind};

    metrics! {
        BUILD_INFO = Gauge "tierce_build_info" ["tenant", "site", "version"]
            "Always 1; a label gives the version of the program";
        AGENT_ACTIVE = Gauge "tierce_agent_acting" ["tenant", "site"]
            "1 if this agent acts for its site, 0 if it stands by; a standby agent reports no \
             other state";
        VERDICT = Gauge "tierce_verdict" ["tenant", "site", "verdict"]
            "1 for the current verdict of tierce status";
        FINDINGS = Gauge "tierce_findings" ["tenant", "site", "severity", "cause", "ticket"]
            "The 100 worst findings of tierce status; absent if there are none";
        QUORUM = Gauge "tierce_quorum" ["tenant", "site"] "1 if this member reaches a majority";
        LEADER = Gauge "tierce_leader" ["tenant", "site"] "1 if this member leads the ledger";
        WORST_CASE_RTO = Gauge "tierce_worst_case_rto_seconds" ["tenant", "site"]
            "Longest takeover time after a crash, not counting the start of the resources; \
             calculated from the lease times and the measured round trips";
        LEASE_DURATION = Gauge "tierce_lease_seconds" ["tenant", "site"]
            "Length of a lease that was just renewed";
        CERT_EXPIRY = Gauge "tierce_cert_expiry_timestamp_seconds" ["tenant", "site"]
            "Unix time at which this member's certificate expires";
        GUARD_UP = Gauge "tierce_guard_up" ["tenant", "site"]
            "1 if the guard answers; absent if the guard is turned off";
        TICKETS = Gauge "tierce_tickets" ["tenant", "site"] "Tickets in the ledger";
        TICKETS_UNHELD = Gauge "tierce_tickets_unheld" ["tenant", "site"]
            "Tickets that should have a holder but have none; absent without a majority";
        TICKET_HELD = Gauge "tierce_ticket_held" ["tenant", "site", "ticket"]
            "1 if this site holds the ticket";
        TICKET_UNHELD = Gauge "tierce_ticket_unheld" ["tenant", "site", "ticket"]
            "1 if the ticket should have a holder but has none; absent without a majority";
        TICKET_TERM = Gauge "tierce_ticket_term" ["tenant", "site", "ticket"]
            "Term (fencing token) of the current grant; 0 if none is known";
        TICKET_STATE = Gauge "tierce_ticket_state" ["tenant", "site", "ticket", "state"]
            "1 for the state that the ticket is in, as this site sees it";
        LEASE_REMAINING = Gauge "tierce_ticket_lease_remaining_seconds"
            ["tenant", "site", "ticket"]
            "Time left until the deadline of a ticket that this site holds";
        BORROWERS = Gauge "tierce_borrowers" ["tenant", "site", "ticket", "state"]
            "Borrowers of a lent ticket at this site that are running or waiting";
        COPY_STATE = Gauge "tierce_copy_state" ["tenant", "site", "ticket", "copy", "state"]
            "1 for the state of a site's copy of the ticket's data";
        COPY_HEALTH = Gauge "tierce_copy_health" ["tenant", "site", "ticket", "copy", "health"]
            "1 for the health of a copy's server: serving, busy, stuck, down or unknown";
        COPY_LOSS_BYTES = Gauge "tierce_copy_loss_bytes" ["tenant", "site", "ticket", "copy"]
            "Bytes of the log that a failover to this copy would lose now";
        COPY_LOSS_TRANSACTIONS = Gauge "tierce_copy_loss_transactions"
            ["tenant", "site", "ticket", "copy"]
            "Transactions that a failover to this copy would lose now, if its driver counts those";
        COPY_LOSS_SINCE = Gauge "tierce_copy_loss_since_timestamp_seconds"
            ["tenant", "site", "ticket", "copy"]
            "Unix time since which a failover to this disk would lose all writes; 0 for no loss";
        LAST_DRILL_SUCCESS = Gauge "tierce_drill_last_success_timestamp_seconds"
            ["tenant", "site", "ticket"]
            "Unix time of the last successful drill that moved the ticket; 0 if there was none";
        PHASE_DURATION = Gauge "tierce_failover_phase_seconds"
            ["tenant", "site", "ticket", "phase"]
            "How long the last start or stop of the ticket's resources took at this site";
        RESOURCE_RUNNING = Gauge "tierce_resource_running"
            ["tenant", "site", "ticket", "resource"]
            "1 if the resource runs on this node";
        ROUTE_ANNOUNCED = Gauge "tierce_route_announced"
            ["tenant", "site", "ticket", "prefix", "router"]
            "1 if this site announces the route to the router, as holder or as standby";
        DNS_MATCH = Gauge "tierce_dns_answer_match" ["tenant", "site", "ticket", "server"]
            "1 if the name server returned this site's records at the last check under the current \
             grant";
        STARTS = Counter "tierce_starts_total" ["tenant", "site"]
            "Successful starts of a ticket's resources at this site";
        START_FAILURES = Counter "tierce_start_failures_total" ["tenant", "site"]
            "Failed starts of a ticket's resources at this site";
        STOP_FAILURES = Counter "tierce_stop_failures_total" ["tenant", "site"]
            "Failed stops of a ticket's resources at this site";
        LEASE_LOSSES = Counter "tierce_lease_losses_total" ["tenant", "site"]
            "Stops caused by an expired or lost lease";
        LEASE_HEADROOM = Gauge "tierce_lease_headroom_seconds" ["tenant", "site", "cause"]
            "Least time left until a stop when a renewal arrived, in the last hour; the cause is \
             network, disk, processor or restart";
        LEASE_FULL_HEADROOM = Gauge "tierce_lease_full_headroom_seconds" ["tenant", "site"]
            "Time left until a stop when a renewal arrives without any delay";
        LEASE_TIGHT = Gauge "tierce_lease_tight" ["tenant", "site"]
            "1 while status warns that a renewal has used more than half of the headroom";
        LAPSES = Counter "tierce_lapses_total" ["tenant", "site", "cause"]
            "Stops for a late renewal that ended with a start at the same site";
        LAPSE_DURATION = Counter "tierce_lapse_seconds_total" ["tenant", "site", "cause"]
            "Total duration of the lapses, from the beginning of the stop to the end of the start";
        MEMBER_CONNECTED = Gauge "tierce_member_connected" ["tenant", "site", "member"]
            "1 if a connection to the member is up";
        LINK_RTT = Gauge "tierce_link_rtt_seconds" ["tenant", "site", "member"]
            "Smoothed round-trip time to the member";
        RENEWALS_SENT = Counter "tierce_renewals_sent_total" ["tenant", "site", "member"]
            "Lease renewals sent to the voter";
        RENEWALS = Counter "tierce_renewals_total" ["tenant", "site", "member", "result"]
            "The voter's answers to lease renewals, by result: promised or refused";
        RENEWAL_DURATION = Gauge "tierce_renewal_duration_seconds" ["tenant", "site", "member"]
            "Response time of the last renewal that the voter answered";
        RENEWALS_ANSWERED = Counter "tierce_renewals_answered_total" ["tenant", "site"]
            "Lease renewals from other sites that this voter answered";
        FENCE_VOTES = Gauge "tierce_fence_votes" ["tenant", "site"]
            "This voter's active fence votes";
        APPLIED_INDEX = Gauge "tierce_ledger_applied" ["tenant", "site"]
            "Index of the last ledger entry that was applied";
        JOURNAL_WRITE_DURATION = Gauge "tierce_journal_write_seconds" ["tenant", "site"]
            "Smoothed duration of a durable write to the journal";
        JOURNAL_WRITES = Counter "tierce_journal_writes_total" ["tenant", "site"]
            "Durable writes to the journal";
        MESSAGES_IN = Counter "tierce_messages_in_total" ["tenant", "site"] "Messages received";
        MESSAGES_OUT = Counter "tierce_messages_out_total" ["tenant", "site"] "Messages sent";
        MESSAGES_MALFORMED = Counter "tierce_messages_malformed_total" ["tenant", "site"]
            "Malformed messages received";
        REPAIRS = Counter "tierce_repairs_total" ["tenant", "site", "kind"]
            "Settings that the agent has restored, by kind, such as gate, address, name or cgroup";
        HISTORY_ROWS_LOST = Counter "tierce_history_rows_lost_total" ["tenant", "site"]
            "History rows dropped because there was no room for them";
    }
}

/// The metrics of the arbitrator.
pub mod arbitrator {
    use super::{Metric, MetricKind};

    metrics! {
        BUILD_INFO = Gauge "tierce_build_info" ["version"]
            "Always 1; a label gives the version of the program";
        TENANTS = Gauge "tierce_arbitrator_tenants" ["state"] "Tenants by state";
        CERTS_EXPIRING = Gauge "tierce_arbitrator_certificates_expiring" []
            "Tenants whose certificate has expired or is in the last third of its lifetime";
        TENANT_UP = Gauge "tierce_tenant_up" ["tenant"] "1 if the arbitrator serves the tenant";
        QUORUM = Gauge "tierce_quorum" ["tenant"]
            "1 if the arbitrator reaches a majority of the tenant's voters";
        CONNECTIONS = Gauge "tierce_tenant_connections" ["tenant"] "Connected members";
        TICKETS = Gauge "tierce_tickets" ["tenant"] "Tickets in the ledger";
        TICKETS_UNHELD = Gauge "tierce_tickets_unheld" ["tenant"]
            "Tickets that should have a holder but have none; 0 without a majority, because the \
             number is then unknown";
        STORE_BYTES = Gauge "tierce_tenant_store_bytes" ["tenant"] "Size of the store";
        HEAP_BYTES = Gauge "tierce_tenant_memory_bytes" ["tenant"]
            "Heap memory that the tenant uses";
        OVER_QUOTA = Gauge "tierce_tenant_over_quota" ["tenant"]
            "1 if the tenant exceeds its quota for tickets or for the store";
        CERT_EXPIRY = Gauge "tierce_cert_expiry_timestamp_seconds" ["tenant"]
            "Unix time at which the arbitrator's certificate for the tenant expires";
        APPLIED_INDEX = Gauge "tierce_ledger_applied" ["tenant"]
            "Index of the last ledger entry that was applied";
        JOURNAL_WRITE_DURATION = Gauge "tierce_journal_write_seconds" ["tenant"]
            "Smoothed duration of a durable write to the journal";
        JOURNAL_WRITES = Counter "tierce_journal_writes_total" ["tenant"]
            "Durable writes to the journal";
        RENEWALS_ANSWERED = Counter "tierce_renewals_answered_total" ["tenant"]
            "Lease renewals answered";
        OVER_QUOTA_DATAGRAMS = Counter "tierce_tenant_datagrams_over_quota_total" ["tenant"]
            "Datagrams dropped because their connection exceeded the tenant's quota";
        DELAYED_FRAMES = Counter "tierce_tenant_frames_delayed_total" ["tenant"]
            "Frames delayed because the tenant exceeded its quota";
        MESSAGES_MALFORMED = Counter "tierce_messages_malformed_total" ["tenant"]
            "Malformed messages received";
        ALARMS = Counter "tierce_tenant_alarms_total" ["tenant"] "Alarms raised for the tenant";
        DATAGRAMS_IN = Counter "tierce_link_datagrams_in_total" [] "Datagrams received";
        DATAGRAMS_OUT = Counter "tierce_link_datagrams_out_total" [] "Datagrams sent";
        BYTES_IN = Counter "tierce_link_in_bytes_total" [] "Bytes of messages received";
        BYTES_OUT = Counter "tierce_link_out_bytes_total" [] "Bytes of messages sent";
        FRAMES_IN = Counter "tierce_link_frames_in_total" [] "Frames received";
        FRAMES_OUT = Counter "tierce_link_frames_out_total" [] "Frames sent";
        LINK_OVER_QUOTA = Counter "tierce_link_datagrams_over_quota_total" []
            "Datagrams dropped because their connection exceeded its quota";
        PACKETS_OVER_LIMIT = Counter "tierce_link_packets_over_limit_total" []
            "Packets dropped unread because their connection exceeded the packet rate limit";
        QUEUE_FULL_DROPS = Counter "tierce_link_datagrams_queue_full_total" []
            "Datagrams dropped because the process could not keep up";
        CONNECTIONS_UP = Counter "tierce_link_connections_up_total" [] "Connections established";
        CONNECTIONS_DOWN = Counter "tierce_link_connections_down_total" []
            "Connections closed or lost";
        REFUSALS = Counter "tierce_link_refusals_total" ["reason"] "Connections refused, by reason";
        RESIDENT_BYTES = Gauge "tierce_process_resident_memory_bytes" [] "Resident memory";
        HARDENING = Gauge "tierce_hardening_applied" ["step"] "1 if the hardening step was applied";
    }
}

/// The metrics of one node at a site of many nodes.
pub mod node {
    use super::{Metric, MetricKind};

    metrics! {
        BUILD_INFO = Gauge "tierce_build_info" ["node", "version"]
            "Always 1; a label gives the version of the program";
        AGENT_ACTIVE = Gauge "tierce_node_acts" ["node"] "1 if this node's agent acts for the site";
        REPAIRS = Counter "tierce_node_repairs_total" ["node", "kind"]
            "Removed protections that the node has restored, by kind: gate, drop-in or cgroup";
        FENCINGS = Counter "tierce_fence_actions_total" ["node", "result"]
            "Fencings that this node ordered, by result: proved, or failed if there is no proof \
             that the machine stopped";
        PATH_UP = Gauge "tierce_path_up" ["node", "peer", "network"]
            "1 if the peer is reachable over this network; networks are numbered from 0, in the \
             order of the addresses in agent.toml";
        PATH_RTT = Gauge "tierce_path_rtt_seconds" ["node", "peer", "network"]
            "Average round-trip time to the peer over this network";
        NODES = Gauge "ha_cluster_pacemaker_nodes" ["node", "type", "status"]
            "1 for each status that the node has";
        RESOURCES = Gauge "ha_cluster_pacemaker_resources"
            ["node", "resource", "role", "managed", "status", "agent", "group", "clone"]
            "1 for each status that the resource has on the node; a stopped resource has no node";
        FAIL_COUNT = Gauge "ha_cluster_pacemaker_fail_count" ["node", "resource"]
            "Fail count of the resource on the node";
        MIGRATION_THRESHOLD = Gauge "ha_cluster_pacemaker_migration_threshold" ["node", "resource"]
            "Number of failures after which the resource leaves the node";
        LOCATION_CONSTRAINTS = Gauge "ha_cluster_pacemaker_location_constraints"
            ["constraint", "node", "resource", "role"]
            "Scores of location constraints that name a node";
        STONITH_ENABLED = Gauge "ha_cluster_pacemaker_stonith_enabled" []
            "1 if lost nodes are fenced";
        QUORATE = Gauge "ha_cluster_corosync_quorate" []
            "1 if this node is in a partition that has quorum";
        VOTES = Gauge "ha_cluster_corosync_quorum_votes" ["type"]
            "Votes: expected_votes, highest_expected, total_votes (present), quorum (needed)";
        MEMBER_VOTES = Gauge "ha_cluster_corosync_member_votes" ["node_id", "node", "local"]
            "Votes of each node that is present";
        RING_ERRORS = Gauge "ha_cluster_corosync_ring_errors" []
            "Number of networks on which a node of the ring is unreachable";
        RINGS = Gauge "ha_cluster_corosync_rings" ["ring_id", "node_id", "number", "address"]
            "1 if this node reaches all nodes of the ring over this network";
        SCRAPE_SUCCESS = Gauge "ha_cluster_scrape_success" ["collector"]
            "1 if the collector succeeded";
    }
}
