# What a person should hear of. severity "page": now, at night too; "ticket": in the morning.
#
# Each alert says what it is (summary), what follows from it (effect), and what to run next (next).
# "job" is as in docs/reference/metrics.md: tierce. Tested by deploy/prometheus/tests.yml.
groups:
  - name: tierce
    rules:
      - alert: TierceDaemonDown
        expr: up{job="tierce"} == 0
        for: 2m
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.instance }} does not answer"
          effect: >-
            Its vote is missing; an agent that has ended holds no ticket for longer than its lease.
          next: "systemctl status 'tierce*'; journalctl -u 'tierce*' -n 50"

      - alert: TierceNoMajority
        expr: tierce_quorum == 0
        for: 1m
        labels: {severity: page}
        annotations:
          summary: >-
            {{ or $labels.site $labels.instance }} reaches no majority of {{ $labels.tenant }}
          effect: "It decides nothing, and what it holds stops with the lease."
          next: "tierce sites"

      # The next three follow the findings of tierce status: docs/how-to/status.md.
      - alert: TierceServiceDown
        expr: |
          max by (tenant, ticket)
            (tierce_findings{severity=~"critical|unknown", cause!~"not-granted|no-majority"}) > 0
        for: 1m
        labels: {severity: page}
        annotations:
          summary: "The service of ticket {{ $labels.ticket }} of {{ $labels.tenant }} is down"
          effect: "Clients get no answer."
          next: "tierce status"

      - alert: TierceTicketNotGranted
        expr: max by (tenant, ticket) (tierce_findings{cause="not-granted"}) > 0
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: >-
            Ticket {{ $labels.ticket }} of {{ $labels.tenant }} was revoked or never granted
          effect: "Its service is down until somebody grants it."
          next: "tierce status"

      - alert: TierceDegraded
        expr: max by (tenant, ticket, cause) (tierce_findings{severity="degraded"}) > 0
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: >-
            {{ $labels.tenant }} is degraded: {{ $labels.cause }}{{ with $labels.ticket }}
            ({{ . }}){{ end }}
          effect: "The next fault may stop a service."
          next: "tierce status"

      - alert: TierceCopyDiverged
        expr: max by (tenant, ticket, copy) (tierce_copy_state{state="diverged"}) == 1
        for: 2m
        labels: {severity: page}
        annotations:
          summary: "The copy of {{ $labels.ticket }} at {{ $labels.copy }} has diverged"
          effect: "It has writes that the primary lacks, and it does not take over by itself."
          next: "tierce status"

      - alert: TierceCopyLagging
        expr: max by (tenant, ticket, copy) (tierce_copy_state{state="lagging"}) == 1
        for: 2m
        labels: {severity: ticket}
        annotations:
          summary: "The copy of {{ $labels.ticket }} at {{ $labels.copy }} is too far behind"
          effect: "A failover would lose more than max-loss, so it does not happen by itself."
          next: "tierce status"

      # Sites are scraped one after the other: during a move both may be seen to hold for one round.
      - alert: TierceTwoHolders
        expr: sum by (tenant, ticket) (tierce_ticket_held) > 1
        for: 3m
        labels: {severity: page}
        annotations:
          summary: >-
            {{ $value }} sites say that they hold ticket {{ $labels.ticket }} of
            {{ $labels.tenant }}
          effect: >-
            This must never be: data may diverge. Stop the service at the site that should not have
            it.
          next: "tierce tickets show {{ $labels.ticket }}; tierce trace"

      - alert: TierceLeaseShort
        expr: |
          avg by (tenant, site) (avg_over_time(tierce_ticket_lease_remaining_seconds[2m]))
            < 0.6 * max by (tenant, site) (tierce_lease_seconds)
        for: 1m
        labels: {severity: page}
        annotations:
          summary: >-
            Leases of {{ $labels.site }} are renewed late: {{ $value | humanizeDuration }} left on
            average
          effect: "The next fault on the way to the voters stops what runs there."
          next: "tierce status; tierce config advise"

      - alert: TierceHeadroomLow
        expr: max by (tenant, site) (tierce_lease_tight) == 1
        labels: {severity: ticket}
        annotations:
          summary: "A renewal at {{ $labels.site }} has used more than half of the headroom"
          effect: "A delay of twice that length stops the services there."
          next: "tierce status; tierce config advise"

      - alert: TierceLeaseLapsed
        expr: sum by (tenant, site, cause) (increase(tierce_lapses_total[15m])) > 0
        labels: {severity: ticket}
        annotations:
          summary: "A late renewal has restarted services at {{ $labels.site }}"
          effect: "Clients had an outage (cause: {{ $labels.cause }}). The services run again."
          next: "tierce status; tierce config advise"

      - alert: TierceRenewalsFail
        expr: |
          sum by (tenant, site, member) (rate(tierce_renewals_total{result="promised"}[2m]))
            < 0.8 * sum by (tenant, site, member) (rate(tierce_renewals_sent_total[2m]))
          unless max by (tenant, site, member) (tierce_member_connected) == 0
        for: 2m
        labels: {severity: ticket}
        annotations:
          summary: >-
            {{ $labels.member }} answers less than 80 % of the renewals of {{ $labels.site }}
          effect: "Nothing yet, while a majority answers; the loss of another member is felt."
          next: "tierce sites --name {{ $labels.member }}"

      - alert: TierceNoGuard
        expr: tierce_guard_up == 0
        for: 2m
        labels: {severity: page}
        annotations:
          summary: "The node guard of {{ $labels.site }} does not answer ({{ $labels.instance }})"
          effect: >-
            Nothing new is started there, and a hung agent is stopped by nobody but the kernel.
          next: "tierce status; journalctl -u 'tierce*' -n 50"

      - alert: TierceNamesWrong
        expr: |
          min by (tenant, site, ticket, server) (tierce_dns_answer_match) == 0
          and on (tenant, site, ticket) tierce_ticket_held == 1
        for: 5m
        labels: {severity: page}
        annotations:
          summary: >-
            Name server {{ $labels.server }} does not send clients of ticket {{ $labels.ticket }} to
            {{ $labels.site }}
          effect: "Those who ask it go to a site where the service does not run."
          next: "tierce dns show {{ $labels.ticket }}"

      # Members live 90 days and renew themselves in the last 30.
      - alert: TierceCertificateEnds
        expr: tierce_cert_expiry_timestamp_seconds - time() < 14 * 86400
        for: 1h
        labels: {severity: ticket}
        annotations:
          summary: >-
            The certificate of {{ or $labels.site $labels.instance }} for {{ $labels.tenant }} ends
            in {{ $value | humanizeDuration }}
          effect: "It was not renewed by itself; once it has ended, peers refuse new connections."
          next: "tierce status"

      - alert: TierceDrillOverdue
        expr: "time() - max by (tenant, ticket) (tierce_drill_last_success_timestamp_seconds)
          > 90 * 86400\nand on (tenant, ticket) tierce_ticket_held == 1\n"
        for: 1h
        labels: {severity: ticket}
        annotations:
          summary: >-
            No switch-over of ticket {{ $labels.ticket }} of {{ $labels.tenant }} was tried within
            90 days
          effect: "Whether the other site can run it is a guess."
          next: "tierce drill run switch-over --check --ticket {{ $labels.ticket }}"

  - name: tierce-arbitrator
    rules:
      - alert: TierceTenantNotServed
        expr: tierce_tenant_up == 0
        for: 5m
        labels: {severity: page}
        annotations:
          summary: "The arbitrator {{ $labels.instance }} does not serve {{ $labels.tenant }}"
          effect: "Its vote is missing: the loss of a site stops decisions."
          next: "tierce-arbitrator tenant list --data DIR"

      - alert: TierceTenantOverQuota
        expr: tierce_tenant_over_quota == 1
        for: 15m
        labels: {severity: ticket}
        annotations:
          summary: >-
            {{ $labels.tenant }} uses more of the arbitrator {{ $labels.instance }} than it may
          effect: "At twice its store it is served no more."
          next: "tierce-arbitrator tenant list --data DIR"

  # Sites with several nodes. The metric names are those of ha_cluster_exporter, so these rules also
  # work for a Pacemaker cluster that it monitors.
  - name: tierce-site
    rules:
      - alert: TierceNodeWithoutQuorum
        expr: ha_cluster_corosync_quorate == 0
        for: 1m
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.instance }} has no quorum within its site"
          effect: "Nothing runs there; without any part with quorum the site gives its tickets up."
          next: "tierce nodes"

      - alert: TierceNodeNotFenced
        expr: max without (instance) (ha_cluster_pacemaker_nodes{status="unclean"}) == 1
        for: 3m
        labels: {severity: page}
        annotations:
          summary: "Node {{ $labels.node }} is lost, and nothing proves that it has stopped"
          effect: "What ran there is not started elsewhere before it is fenced."
          next: "tierce cluster; then the node's fence device, by hand"

      - alert: TierceResourceFailed
        expr: max without (instance) (ha_cluster_pacemaker_resources{status=~"failed|blocked"}) == 1
        for: 5m
        labels: {severity: page}
        annotations:
          summary: >-
            Resource {{ $labels.resource }} is {{ $labels.status }}{{ with $labels.node }} on
            {{ . }}{{ end }}
          effect: "It is down, or stays where it is whatever happens."
          next: "tierce cluster"

      - alert: TierceNetworkDown
        expr: ha_cluster_corosync_ring_errors > 0
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: >-
            {{ $labels.instance }} does not reach all nodes over {{ $value }} of its networks
          effect: "The loss of another network splits the site."
          next: "tierce nodes"
