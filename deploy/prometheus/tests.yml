# promtool test rules deploy/prometheus/tests.yml
#
# Each scenario starts healthy, fails after 10 minutes and recovers after 30. The tests check all
# firing alerts, so they also show that each alert stays silent in the other scenarios.
rule_files: [tierce.rules.yml]
evaluation_interval: 30s

tests:
  - name: a daemon ends
    interval: 30s
    input_series:
      - {series: 'up{job="tierce", instance="paris:9931"}', values: '1x19 0x39 1x40'}
      - {series: 'up{job="other", instance="printer"}', values: '0x100'}
    promql_expr_test:
      - {expr: &firing 'count by (alertname) (ALERTS{alertstate="firing"})', eval_time: 11m}
      - expr: *firing
        eval_time: 13m
        exp_samples: [{labels: '{alertname="TierceDaemonDown"}', value: 1}]
      - {expr: *firing, eval_time: 31m}

  - name: a site reaches no majority, and cannot say which tickets nobody holds
    interval: 30s
    input_series:
      - {series: 'tierce_quorum{tenant="acme", site="paris"}', values: '1x19 0x39 1x40'}
      - {series: 'tierce_quorum{tenant="acme", site="rome"}', values: '1x100'}
      - series: 'tierce_ticket_unheld{tenant="acme", site="paris", ticket="web"}'
        values: '0x19 _x39 0x40'
      - {series: 'tierce_tickets_unheld{tenant="acme", site="paris"}', values: '0x19 _x39 0x40'}
    promql_expr_test:
      - {expr: *firing, eval_time: 10m}
      - expr: *firing
        eval_time: 12m
        exp_samples: [{labels: '{alertname="TierceNoMajority"}', value: 1}]
      - {expr: *firing, eval_time: 31m}

  - name: a service is down for changing reasons; a takeover is over before it counts
    interval: 30s
    input_series:
      - series: >-
          tierce_findings{tenant="acme", site="rome", ticket="web", severity="critical",
          cause="no-holder"}
        values: '_x5 1 stale _x13 1 stale'
      - series: >-
          tierce_findings{tenant="acme", site="rome", ticket="web", severity="critical",
          cause="start-failed"}
        values: '_x21 1x38 stale'
    promql_expr_test:
      - {expr: *firing, eval_time: 4m}
      - expr: *firing
        eval_time: 11m
        exp_samples: [{labels: '{alertname="TierceServiceDown"}', value: 1}]
      - {expr: *firing, eval_time: 31m}
    alert_rule_test:
      - alertname: TierceServiceDown
        eval_time: 13m
        exp_alerts:
          - exp_labels: {severity: page, tenant: acme, ticket: web}
            exp_annotations:
              summary: The service of ticket web of acme is down
              effect: Clients get no answer.
              next: tierce status

  - name: one copy lags and another has diverged; a rewind is over before it counts
    interval: 30s
    input_series:
      - series: 'tierce_copy_state{tenant="acme", ticket="db", copy="rome", state="diverged"}'
        values: '0x4 1 1 0x12 1x39 0x40'
      - series: 'tierce_copy_state{tenant="acme", ticket="db", copy="oslo", state="lagging"}'
        values: '0x19 1x39 0x40'
    promql_expr_test:
      - {expr: *firing, eval_time: 5m}
      - expr: *firing
        eval_time: 13m
        exp_samples:
          - {labels: '{alertname="TierceCopyDiverged"}', value: 1}
          - {labels: '{alertname="TierceCopyLagging"}', value: 1}
      - {expr: *firing, eval_time: 31m}

  - name: a revoked ticket and a lost member wake nobody
    interval: 30s
    input_series:
      - series: >-
          tierce_findings{tenant="acme", site="rome", ticket="web", severity="critical",
          cause="not-granted"}
        values: '_x20 1x39 stale'
      - series: >-
          tierce_findings{tenant="acme", site="rome", severity="degraded", cause="member-lost"}
        values: '_x20 1x39 stale'
    promql_expr_test:
      - {expr: *firing, eval_time: 12m}
      - expr: *firing
        eval_time: 16m
        exp_samples:
          - {labels: '{alertname="TierceTicketNotGranted"}', value: 1}
          - {labels: '{alertname="TierceDegraded"}', value: 1}
      - {expr: *firing, eval_time: 31m}

  - name: two sites hold one ticket; a move that falls between two scrapes is none of it
    interval: 30s
    input_series:
      - {series: 'tierce_ticket_held{tenant="acme", site="paris", ticket="web"}', values: '1x100'}
      - series: 'tierce_ticket_held{tenant="acme", site="rome", ticket="web"}'
        values: '0x4 1x1 0x12 1x39 0x40'
      - {series: 'tierce_ticket_held{tenant="other", site="rome", ticket="web"}', values: '1x100'}
    promql_expr_test:
      - {expr: *firing, eval_time: 4m}
      - expr: *firing
        eval_time: 14m
        exp_samples: [{labels: '{alertname="TierceTwoHolders"}', value: 1}]
      - {expr: *firing, eval_time: 31m}

  - name: leases are renewed late; one late scrape is no reason
    interval: 30s
    input_series:
      - series: 'tierce_lease_seconds{tenant="acme", site="paris", instance="a"}'
        values: '10x100'
      - series: 'tierce_ticket_lease_remaining_seconds{tenant="acme", site="paris", ticket="web"}'
        values: '9x4 3 9x13 4x39 9x40'
      - series: 'tierce_ticket_lease_remaining_seconds{tenant="acme", site="paris", ticket="db"}'
        values: '9x4 3 9x13 4x39 9x40'
    promql_expr_test:
      - {expr: *firing, eval_time: 4m}
      - expr: *firing
        eval_time: 14m
        exp_samples: [{labels: '{alertname="TierceLeaseShort"}', value: 1}]
      - {expr: *firing, eval_time: 33m}

  - name: the headroom is low, and later a lease lapses
    interval: 1m
    input_series:
      - series: 'tierce_lease_tight{tenant="acme", site="paris"}'
        values: '0x4 1x4 0x40'
      - series: 'tierce_lapses_total{tenant="acme", site="paris", cause="network"}'
        values: '0x14 1x35'
    promql_expr_test:
      - {expr: *firing, eval_time: 4m}
      - expr: *firing
        eval_time: 7m
        exp_samples: [{labels: '{alertname="TierceHeadroomLow"}', value: 1}]
      - expr: *firing
        eval_time: 20m
        exp_samples: [{labels: '{alertname="TierceLeaseLapsed"}', value: 1}]
      - {expr: *firing, eval_time: 40m}

  - name: every second renewal is lost on one way; a lost connection does not count
    interval: 30s
    input_series:
      - series: 'tierce_renewals_sent_total{tenant="acme", site="paris", member="rome"}'
        values: '0+30x100'
      - series: >-
          tierce_renewals_total{tenant="acme", site="paris", member="rome", result="promised"}
        values: '0+29x19 575+15x39 1190+30x40'
      - series: >-
          tierce_renewals_total{tenant="acme", site="paris", member="rome", result="refused"}
        values: '0x100'
      - series: 'tierce_member_connected{tenant="acme", site="paris", member="rome"}'
        values: '1x100'
      - series: 'tierce_renewals_sent_total{tenant="acme", site="paris", member="zurich"}'
        values: '0+30x100'
      - series: >-
          tierce_renewals_total{tenant="acme", site="paris", member="zurich", result="promised"}
        values: '0+30x19 600x39 630+30x40'
      - series: 'tierce_member_connected{tenant="acme", site="paris", member="zurich"}'
        values: '1x19 0x39 1x40'
    promql_expr_test:
      - {expr: *firing, eval_time: 10m}
      - expr: *firing
        eval_time: 20m
        exp_samples:
          - {labels: '{alertname="TierceRenewalsFail"}', value: 1}
      - {expr: *firing, eval_time: 34m}

  - name: the guard is lost
    interval: 30s
    input_series:
      - {series: 'tierce_guard_up{tenant="acme", site="paris"}', values: '1x19 0x39 1x40'}
    promql_expr_test:
      - {expr: *firing, eval_time: 11m}
      - expr: *firing
        eval_time: 13m
        exp_samples: [{labels: '{alertname="TierceNoGuard"}', value: 1}]
      - {expr: *firing, eval_time: 31m}

  - name: a name server does not point to the holder
    interval: 30s
    input_series:
      - {series: 'tierce_ticket_held{tenant="acme", site="paris", ticket="web"}', values: '1x100'}
      - {series: 'tierce_ticket_held{tenant="acme", site="rome", ticket="web"}', values: '0x100'}
      - series: >-
          tierce_dns_answer_match{tenant="acme", site="paris", ticket="web", server="192.0.2.53:53"}
        values: '1x19 0x39 1x40'
    promql_expr_test:
      - {expr: *firing, eval_time: 10m}
      - expr: *firing
        eval_time: 16m
        exp_samples:
          - {labels: '{alertname="TierceNamesWrong"}', value: 1}
      - {expr: *firing, eval_time: 31m}

  # The clock of these tests begins at 0, and the past is below it.
  - name: a certificate has less than 14 days left after 20 minutes, another one 75 days
    interval: 5m
    input_series:
      - series: 'tierce_cert_expiry_timestamp_seconds{tenant="acme", site="paris"}'
        values: '1210800x40'
      - series: 'tierce_cert_expiry_timestamp_seconds{tenant="acme", site="rome"}'
        values: '6480000x40'
    promql_expr_test:
      - {expr: *firing, eval_time: 75m}
      - expr: *firing
        eval_time: 85m
        exp_samples: [{labels: '{alertname="TierceCertificateEnds"}', value: 1}]

  - name: >-
      after 20 minutes a ticket was not drilled for 90 days, another one was; nobody drills what
      nobody holds
    interval: 5m
    input_series:
      - {series: 'tierce_ticket_held{tenant="acme", site="paris", ticket="web"}', values: '1x40'}
      - {series: 'tierce_ticket_held{tenant="acme", site="paris", ticket="db"}', values: '1x40'}
      - {series: 'tierce_ticket_held{tenant="acme", site="paris", ticket="old"}', values: '0x40'}
      - series: >-
          tierce_drill_last_success_timestamp_seconds{tenant="acme", site="paris", ticket="web"}
        values: '-7774800x40'
      - series: >-
          tierce_drill_last_success_timestamp_seconds{tenant="acme", site="paris", ticket="db"}
        values: '0x40'
      - series: >-
          tierce_drill_last_success_timestamp_seconds{tenant="acme", site="paris", ticket="old"}
        values: '-9000000x40'
    promql_expr_test:
      - {expr: *firing, eval_time: 75m}
      - expr: *firing
        eval_time: 85m
        exp_samples: [{labels: '{alertname="TierceDrillOverdue"}', value: 1}]

  - name: the arbitrator stops a tenant that is over its quota
    interval: 30s
    input_series:
      - {series: 'tierce_tenant_up{tenant="acme"}', values: '1x39 0x39 1x40'}
      - {series: 'tierce_tenant_up{tenant="other"}', values: '1x120'}
      - {series: 'tierce_tenant_over_quota{tenant="acme"}', values: '0x1 1x80 0x40'}
    promql_expr_test:
      - {expr: *firing, eval_time: 10m}
      - expr: *firing
        eval_time: 20m
        exp_samples: [{labels: '{alertname="TierceTenantOverQuota"}', value: 1}]
      - expr: *firing
        eval_time: 30m
        exp_samples:
          - {labels: '{alertname="TierceTenantOverQuota"}', value: 1}
          - {labels: '{alertname="TierceTenantNotServed"}', value: 1}
      - {expr: *firing, eval_time: 45m}

  - name: a site loses a node and cannot fence it; the node itself has no quorum
    interval: 30s
    input_series:
      - {series: 'ha_cluster_corosync_quorate{instance="n1"}', values: '1x100'}
      - {series: 'ha_cluster_corosync_quorate{instance="n3"}', values: '1x19 0x39 1x40'}
      - series: >-
          ha_cluster_pacemaker_nodes{instance="n1", node="n3", type="member", status="unclean"}
        values: '0x19 1x39 0x40'
      - series: >-
          ha_cluster_pacemaker_nodes{instance="n2", node="n3", type="member", status="unclean"}
        values: '0x19 1x39 0x40'
      - series: >-
          ha_cluster_pacemaker_nodes{instance="n1", node="n3", type="member", status="online"}
        values: '1x19 0x39 1x40'
    promql_expr_test:
      - {expr: *firing, eval_time: 10m}
      - expr: *firing
        eval_time: 12m
        exp_samples: [{labels: '{alertname="TierceNodeWithoutQuorum"}', value: 1}]
      - expr: *firing
        eval_time: 14m
        exp_samples:
          - {labels: '{alertname="TierceNodeWithoutQuorum"}', value: 1}
          - {labels: '{alertname="TierceNodeNotFenced"}', value: 1}
      - {expr: *firing, eval_time: 31m}

  - name: a resource has failed, and one of two networks is down
    interval: 30s
    input_series:
      - series: >-
          ha_cluster_pacemaker_resources{instance="n1", node="n1", resource="db", status="failed"}
        values: '0x19 1x39 0x40'
      - series: >-
          ha_cluster_pacemaker_resources{instance="n1", node="n1", resource="db", status="active"}
        values: '1x100'
      - {series: 'ha_cluster_corosync_ring_errors{instance="n1"}', values: '0x19 1x39 0x40'}
    promql_expr_test:
      - {expr: *firing, eval_time: 14m}
      - expr: *firing
        eval_time: 16m
        exp_samples:
          - {labels: '{alertname="TierceResourceFailed"}', value: 1}
          - {labels: '{alertname="TierceNetworkDown"}', value: 1}
      - {expr: *firing, eval_time: 31m}
