//! All metrics, by daemon. A name begins with `ha_cluster_` if the metric means the same as the one
//! of `ha_cluster_exporter`, so that existing dashboards keep working. All other names begin with
//! `tierce_`.

use crate::{Kind, Metric};

/// Declares metrics, and the list of them.
macro_rules! metrics {
    ($($name:ident = $kind:ident $text:literal [$($label:literal),*] $help:literal;)*) => {
        $(
            #[doc = $help]
            pub static $name: Metric =
                Metric { name: $text, kind: Kind::$kind, labels: &[$($label),*], help: $help };
        )*
        /// All of them.
        pub static ALL: &[&Metric] = &[$(&$name),*];
    };
}

/// What a site's agent tells. `site` is its own.
pub mod agent {
    use super::{Kind, Metric};

    metrics! {
        BUILD = Gauge "tierce_build_info" ["tenant", "site", "version"]
            "1, with the version of the program";
        ACTING = Gauge "tierce_agent_acting" ["tenant", "site"]
            "1 if this agent acts for its site, 0 if it stands by for another node's; while it \
             stands by it tells nothing else";
        VERDICT = Gauge "tierce_verdict" ["tenant", "site", "verdict"]
            "1 for the verdict that tierce status begins with";
        FINDINGS = Gauge "tierce_findings" ["tenant", "site", "severity", "cause", "ticket"]
            "Findings of tierce status, the worst 100; absent while all is well";
        QUORUM = Gauge "tierce_quorum" ["tenant", "site"] "1 if this member reaches a majority";
        LEADER = Gauge "tierce_leader" ["tenant", "site"] "1 if this member leads the ledger";
        WORST_RTO = Gauge "tierce_worst_case_rto_seconds" ["tenant", "site"]
            "Longest takeover after a crash without the start of the resources, from the lease \
             times and measured round trips";
        LEASE = Gauge "tierce_lease_seconds" ["tenant", "site"]
            "Length of a lease that was just renewed";
        CERTIFICATE = Gauge "tierce_cert_expiry_timestamp_seconds" ["tenant", "site"]
            "When this member's certificate ends, Unix time";
        GUARD = Gauge "tierce_guard_up" ["tenant", "site"]
            "1 if the node guard answers; not told where it is switched off";
        TICKETS = Gauge "tierce_tickets" ["tenant", "site"] "Tickets in the ledger";
        TICKETS_UNHELD = Gauge "tierce_tickets_unheld" ["tenant", "site"]
            "Tickets that should have a holder and have none; not told without a majority";
        TICKET_HELD = Gauge "tierce_ticket_held" ["tenant", "site", "ticket"]
            "1 if this site holds the ticket";
        TICKET_UNHELD = Gauge "tierce_ticket_unheld" ["tenant", "site", "ticket"]
            "1 if the ticket should have a holder and has none; not told without a majority";
        TICKET_TERM = Gauge "tierce_ticket_term" ["tenant", "site", "ticket"]
            "Fencing token of the present grant, 0 if none is known";
        TICKET_STATE = Gauge "tierce_ticket_state" ["tenant", "site", "ticket", "state"]
            "1 for the state that the ticket is in, as this site sees it";
        TICKET_LEASE = Gauge "tierce_ticket_lease_remaining_seconds" ["tenant", "site", "ticket"]
            "Time left until the deadline of a ticket that is held here";
        TICKET_DRILLED = Gauge "tierce_drill_last_success_timestamp_seconds"
            ["tenant", "site", "ticket"]
            "When the last drill passed that moved the ticket, Unix time; 0 if none has";
        PHASE = Gauge "tierce_failover_phase_seconds" ["tenant", "site", "ticket", "phase"]
            "How long the last start or stop of the ticket's resources took at this site";
        RESOURCE = Gauge "tierce_resource_running" ["tenant", "site", "ticket", "resource"]
            "1 if the resource runs on this node";
        ROUTE = Gauge "tierce_route_announced" ["tenant", "site", "ticket", "prefix", "router"]
            "1 if the route is announced to the router, as the holder's or a standby's";
        DNS = Gauge "tierce_dns_answer_match" ["tenant", "site", "ticket", "server"]
            "1 if the name server had this site's records when they were last looked for under \
             the present grant";
        STARTS = Counter "tierce_starts_total" ["tenant", "site"]
            "Tickets whose resources were started here";
        START_FAILURES = Counter "tierce_start_failures_total" ["tenant", "site"]
            "Tickets whose resources did not start here";
        STOP_FAILURES = Counter "tierce_stop_failures_total" ["tenant", "site"]
            "Tickets whose resources did not stop here";
        LEASE_LOSSES = Counter "tierce_lease_losses_total" ["tenant", "site"]
            "Stops because a lease ended or was lost";
        MEMBER = Gauge "tierce_member_connected" ["tenant", "site", "member"]
            "1 if a connection to the member is up";
        LINK_RTT = Gauge "tierce_link_rtt_seconds" ["tenant", "site", "member"]
            "Smoothed round trip to the member";
        RENEWALS_SENT = Counter "tierce_renewals_sent_total" ["tenant", "site", "member"]
            "Renewals of this site's session that the voter was sent";
        RENEWALS = Counter "tierce_renewals_total" ["tenant", "site", "member", "result"]
            "Answers of the voter to them: promised or refused";
        RENEWAL_DURATION = Gauge "tierce_renewal_duration_seconds" ["tenant", "site", "member"]
            "Time from sending the last answered renewal to its answer";
        RENEWALS_ANSWERED = Counter "tierce_renewals_answered_total" ["tenant", "site"]
            "Renewals of other sites that this voter answered";
        FENCE_VOTES = Gauge "tierce_fence_votes" ["tenant", "site"]
            "Fence votes of this voter that are in force";
        APPLIED = Gauge "tierce_ledger_applied" ["tenant", "site"]
            "Index of the last entry applied";
        JOURNAL_WRITE = Gauge "tierce_journal_write_seconds" ["tenant", "site"]
            "Smoothed time of a durable write";
        JOURNAL_WRITES = Counter "tierce_journal_writes_total" ["tenant", "site"] "Durable writes";
        MESSAGES_IN = Counter "tierce_messages_in_total" ["tenant", "site"] "Messages taken in";
        MESSAGES_OUT = Counter "tierce_messages_out_total" ["tenant", "site"] "Messages sent";
        MESSAGES_MALFORMED = Counter "tierce_messages_malformed_total" ["tenant", "site"]
            "Messages that were none";
        HISTORY_LOST = Counter "tierce_history_rows_lost_total" ["tenant", "site"]
            "Rows of history that found no room";
    }
}

/// What the arbitrator tells.
pub mod arbitrator {
    use super::{Kind, Metric};

    metrics! {
        BUILD = Gauge "tierce_build_info" ["version"] "1, with the version of the program";
        TENANTS = Gauge "tierce_arbitrator_tenants" ["state"] "Tenants by state";
        EXPIRING = Gauge "tierce_arbitrator_certificates_expiring" []
            "Tenants whose certificate is in its last third or has ended";
        UP = Gauge "tierce_tenant_up" ["tenant"] "1 while the tenant is served";
        QUORUM = Gauge "tierce_quorum" ["tenant"]
            "1 if the tenant's member here reaches a majority";
        CONNECTIONS = Gauge "tierce_tenant_connections" ["tenant"] "Members connected";
        TICKETS = Gauge "tierce_tickets" ["tenant"] "Tickets in the ledger";
        TICKETS_UNHELD = Gauge "tierce_tickets_unheld" ["tenant"]
            "Tickets that should have a holder and have none; 0 without a majority, which then \
             nobody here knows";
        STORE = Gauge "tierce_tenant_store_bytes" ["tenant"] "Size of the store";
        MEMORY = Gauge "tierce_tenant_memory_bytes" ["tenant"] "Heap memory that the tenant holds";
        OVER_QUOTA = Gauge "tierce_tenant_over_quota" ["tenant"]
            "1 while tickets or store are over the tenant's quota";
        CERTIFICATE = Gauge "tierce_cert_expiry_timestamp_seconds" ["tenant"]
            "When the arbitrator's certificate for the tenant ends, Unix time";
        APPLIED = Gauge "tierce_ledger_applied" ["tenant"] "Index of the last entry applied";
        JOURNAL_WRITE = Gauge "tierce_journal_write_seconds" ["tenant"]
            "Smoothed time of a durable write";
        JOURNAL_WRITES = Counter "tierce_journal_writes_total" ["tenant"] "Durable writes";
        RENEWALS_ANSWERED = Counter "tierce_renewals_answered_total" ["tenant"]
            "Renewals of sites that were answered";
        OVER_QUOTA_DATAGRAMS = Counter "tierce_tenant_datagrams_over_quota_total" ["tenant"]
            "Datagrams dropped because their connection was beyond the tenant's quota";
        DELAYED_FRAMES = Counter "tierce_tenant_frames_delayed_total" ["tenant"]
            "Frames that waited because the tenant was beyond its quota";
        MALFORMED = Counter "tierce_messages_malformed_total" ["tenant"] "Messages that were none";
        ALARMS = Counter "tierce_tenant_alarms_total" ["tenant"]
            "Things that somebody should have looked at";
        DATAGRAMS_IN = Counter "tierce_link_datagrams_in_total" [] "Datagrams taken in";
        DATAGRAMS_OUT = Counter "tierce_link_datagrams_out_total" [] "Datagrams sent";
        BYTES_IN = Counter "tierce_link_in_bytes_total" [] "Size of messages taken in";
        BYTES_OUT = Counter "tierce_link_out_bytes_total" [] "Size of messages sent";
        FRAMES_IN = Counter "tierce_link_frames_in_total" [] "Frames taken in";
        FRAMES_OUT = Counter "tierce_link_frames_out_total" [] "Frames sent";
        LINK_OVER_QUOTA = Counter "tierce_link_datagrams_over_quota_total" []
            "Datagrams dropped because their connection was beyond its quota";
        OVER_LIMIT = Counter "tierce_link_packets_over_limit_total" []
            "Packets dropped unread because their connection brought too many";
        QUEUE_FULL = Counter "tierce_link_datagrams_queue_full_total" []
            "Datagrams dropped because the process was behind";
        CONNECTIONS_UP = Counter "tierce_link_connections_up_total" [] "Connections that came up";
        CONNECTIONS_DOWN = Counter "tierce_link_connections_down_total" []
            "Connections that went down";
        REFUSALS = Counter "tierce_link_refusals_total" ["reason"] "Connections refused, by reason";
        RESIDENT = Gauge "tierce_process_resident_memory_bytes" [] "Resident memory";
        HARDENING = Gauge "tierce_hardening_applied" ["step"] "1 where the step was applied";
    }
}

/// What one node of a site of many nodes tells.
pub mod node {
    use super::{Kind, Metric};

    metrics! {
        BUILD = Gauge "tierce_build_info" ["node", "version"] "1, with the version of the program";
        ACTS = Gauge "tierce_node_acts" ["node"] "1 if the site's agent acts on this node";
        FENCINGS = Counter "tierce_fence_actions_total" ["node", "result"]
            "Fencings that this node ordered: proved, or failed because nothing proved that the \
             machine had stopped";
        PATH = Gauge "tierce_path_up" ["node", "peer", "network"]
            "1 if the way to the other node over this network works; networks are counted from 0, \
             as the file has the addresses";
        PATH_RTT = Gauge "tierce_path_rtt_seconds" ["node", "peer", "network"]
            "Averaged round trip on that way";
        NODES = Gauge "ha_cluster_pacemaker_nodes" ["node", "type", "status"]
            "1 for each status that the node has";
        RESOURCES = Gauge "ha_cluster_pacemaker_resources"
            ["node", "resource", "role", "managed", "status", "agent", "group", "clone"]
            "1 for each status that the resource has on the node; stopped: on none";
        FAIL_COUNT = Gauge "ha_cluster_pacemaker_fail_count" ["node", "resource"]
            "Failures of the resource on the node that count";
        THRESHOLD = Gauge "ha_cluster_pacemaker_migration_threshold" ["node", "resource"]
            "After so many the resource leaves the node";
        LOCATIONS = Gauge "ha_cluster_pacemaker_location_constraints"
            ["constraint", "node", "resource", "role"]
            "Scores of location constraints that name a node";
        STONITH = Gauge "ha_cluster_pacemaker_stonith_enabled" [] "1 if lost nodes are fenced";
        QUORATE = Gauge "ha_cluster_corosync_quorate" []
            "1 if this node belongs to a part of the site with quorum";
        VOTES = Gauge "ha_cluster_corosync_quorum_votes" ["type"]
            "Votes: expected_votes, highest_expected, total_votes (present), quorum (needed)";
        MEMBER_VOTES = Gauge "ha_cluster_corosync_member_votes" ["node_id", "node", "local"]
            "Votes of each node that is present";
        RING_ERRORS = Gauge "ha_cluster_corosync_ring_errors" []
            "Networks on which a node that is present cannot be reached";
        RINGS = Gauge "ha_cluster_corosync_rings" ["ring_id", "node_id", "number", "address"]
            "1 if all nodes that are present are reached over this node's network of this number";
        SCRAPE = Gauge "ha_cluster_scrape_success" ["collector"]
            "1 if this part of the answer could be made";
    }
}
