# Prometheus alert rules. Every target needs the label `cluster`: see docs/operate/alerts.md.
groups:
  - name: flotilla
    rules:
      - alert: FlotillaProcessDown
        expr: up{job=~"flotilla.*"} == 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} does not answer scrapes."
          runbook: docs/operate/alerts.md#flotillaprocessdown
      # No other rule fires for such a cluster, because its metrics are gone.
      - alert: FlotillaClusterDown
        expr: >-
          max by (cluster) (up{job=~"flotilla.*"}) == 0
          unless on (cluster) last_over_time(flotilla_witness_namespaces[7d])
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "No process of cluster {{ $labels.cluster }} answers scrapes."
          runbook: docs/operate/alerts.md#flotillaclusterdown
      - alert: FlotillaNodeNotReady
        expr: flotilla_node_ready == 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "Node {{ $labels.instance }} cannot serve every key."
          runbook: docs/operate/alerts.md#flotillanodenotready
      - alert: FlotillaGroupsWithoutLeader
        expr: flotilla_groups_without_leader > 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "Node {{ $labels.instance }} has groups without a leader."
          runbook: docs/operate/alerts.md#flotillagroupswithoutleader
      - alert: FlotillaUnderReplicated
        expr: flotilla_pd_groups_under_replicated > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Cluster {{ $labels.cluster }} has groups with a missing or lagging replica."
          runbook: docs/operate/alerts.md#flotillaunderreplicated
      - alert: FlotillaFrequentElections
        expr: >-
          increase(flotilla_raft_leader_changes_total[15m]) / on (cluster, instance) count by
          (cluster, instance) (flotilla_group_leads) > 5
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The groups on {{ $labels.instance }} change leaders often."
          runbook: docs/operate/alerts.md#flotillafrequentelections
      - alert: FlotillaNoPdLeader
        expr: sum by (cluster) (flotilla_pd_leads) == 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "No PD leads cluster {{ $labels.cluster }}."
          runbook: docs/operate/alerts.md#flotillanopdleader
      - alert: FlotillaPdReportsProblems
        expr: flotilla_pd_problems > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Cluster {{ $labels.cluster }} is not healthy."
          runbook: docs/operate/alerts.md#flotillapdreportsproblems
      - alert: FlotillaTwoHomes
        expr: count by (namespace) (max by (cluster, namespace) (flotilla_pd_home_open) == 1) > 1
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "Two clusters accept writes to {{ $labels.namespace }}."
          runbook: docs/operate/alerts.md#flotillatwohomes
      - alert: FlotillaWritesStopped
        expr: max by (cluster) (flotilla_pd_crisis_namespaces{kind="writes-stopped"}) > 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "Cluster {{ $labels.cluster }} sees no home that accepts writes."
          runbook: docs/operate/alerts.md#flotillawritesstopped
      - alert: FlotillaForwardingFails
        expr: sum by (cluster) (rate(flotilla_forwarding_writes_total{outcome!="done"}[2m])) > 0
        for: 3m
        labels: {severity: critical}
        annotations:
          summary: "Writes that cluster {{ $labels.cluster }} forwards to a home keep failing."
          runbook: docs/operate/alerts.md#flotillaforwardingfails
      - alert: FlotillaOneCopyLeft
        expr: max by (cluster) (flotilla_pd_crisis_namespaces{kind="one-copy"}) > 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "Cluster {{ $labels.cluster }} sees only one current copy of its data."
          runbook: docs/operate/alerts.md#flotillaonecopyleft
      - alert: FlotillaHomeWithoutLease
        expr: max by (namespace) (flotilla_pd_home_leased) == 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "The home of {{ $labels.namespace }} has no lease, and accepts no writes."
          runbook: docs/operate/alerts.md#flotillahomewithoutlease
      - alert: FlotillaFailoverImpossible
        expr: min by (namespace) (flotilla_pd_failover_possible) == 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.namespace }} could not fail over if its home were lost now."
          runbook: docs/operate/alerts.md#flotillafailoverimpossible
      - alert: FlotillaVoterAbsent
        expr: max by (cluster) (flotilla_pd_voters_absent) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Cluster {{ $labels.cluster }} lacks the vote of a cluster or witness."
          runbook: docs/operate/alerts.md#flotillavoterabsent
      - alert: FlotillaHomeWritesAlone
        expr: max by (namespace) (flotilla_pd_home_alone) == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "Writes to {{ $labels.namespace }} no longer wait for another cluster."
          runbook: docs/operate/alerts.md#flotillahomewritesalone
      - alert: FlotillaFailedOver
        expr: >-
          max by (cluster) (increase(flotilla_pd_automatic_failovers_total[15m]) > 0 or
          (flotilla_pd_automatic_failovers_total > 0 unless
          flotilla_pd_automatic_failovers_total offset 15m))
        labels: {severity: warning}
        annotations:
          summary: "Cluster {{ $labels.cluster }} has seen an automatic failover."
          runbook: docs/operate/alerts.md#flotillafailedover
      - alert: FlotillaPeerBehind
        expr: max by (cluster, peer) (flotilla_node_link_lag_seconds) > 10
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.peer }} lacks writes of {{ $labels.cluster }} that are over 10 s old."
          runbook: docs/operate/alerts.md#flotillapeerbehind
      - alert: FlotillaLinkStopped
        expr: min by (cluster, peer) (flotilla_link_live) == 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "The link from {{ $labels.cluster }} to {{ $labels.peer }} has stopped."
          runbook: docs/operate/alerts.md#flotillalinkstopped
      - alert: FlotillaBacklogNearLimit
        expr: >-
          max by (cluster, instance) (flotilla_backlog_bytes) / on (cluster, instance)
          flotilla_backlog_budget_bytes > 0.8
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "A backlog on {{ $labels.instance }} is over 80% of its budget."
          runbook: docs/operate/alerts.md#flotillabacklognearlimit
      - alert: FlotillaClustersDiffer
        expr: sum by (cluster, peer) (flotilla_link_different_slots > 0)
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.cluster }} and {{ $labels.peer }} hold different data."
          runbook: docs/operate/alerts.md#flotillaclustersdiffer
      - alert: FlotillaAntiEntropyOverdue
        expr: max by (cluster, peer) (flotilla_link_audit_age_seconds) > 4 * 3600
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.cluster }} has not compared its data with {{ $labels.peer }} for four hours."
          runbook: docs/operate/alerts.md#flotillaantientropyoverdue
      - alert: FlotillaArchiveBehind
        expr: max by (cluster) (flotilla_archive_lag_seconds) > 300
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "An archive of {{ $labels.cluster }} lacks writes that are over 5 minutes old."
          runbook: docs/operate/alerts.md#flotillaarchivebehind
      - alert: FlotillaStorageDamaged
        expr: flotilla_storage_damaged == 1
        labels: {severity: critical}
        annotations:
          summary: "The storage of {{ $labels.instance }} is damaged."
          runbook: docs/operate/alerts.md#flotillastoragedamaged
      # The forecast for a day needs an hour of samples, or a new node's log would set its rate.
      - alert: FlotillaDiskFillingUp
        expr: >-
          flotilla_disk_free_bytes < 2 * flotilla_disk_reserve_bytes or
          predict_linear(flotilla_disk_free_bytes[1h], 4 * 3600) < flotilla_disk_reserve_bytes or
          (predict_linear(flotilla_disk_free_bytes[6h], 24 * 3600) < flotilla_disk_reserve_bytes
          and flotilla_disk_free_bytes offset 1h)
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The disk of {{ $labels.instance }} is nearly full, or will be within a day."
          runbook: docs/operate/alerts.md#flotilladiskfillingup
      - alert: FlotillaReplicasStopped
        expr: flotilla_replicas_stopped > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "Replicas on {{ $labels.instance }} have stopped for lack of disk space."
          runbook: docs/operate/alerts.md#flotillareplicasstopped
      # The share is NaN without a limit or a known size, after a drop, and on a former PD leader.
      - alert: FlotillaNamespaceNearLimit
        expr: >-
          max by (cluster, namespace)
          (flotilla_pd_namespace_bytes / flotilla_pd_namespace_max_bytes >= 0.8)
          unless on (cluster, namespace) flotilla_pd_namespace_over_limit == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.namespace }} in {{ $labels.cluster }} has reached 80% of its size limit."
          runbook: docs/operate/alerts.md#flotillanamespacenearlimit
      - alert: FlotillaNamespaceOverLimit
        expr: max by (cluster, namespace) (flotilla_pd_namespace_over_limit) == 1
        labels: {severity: critical}
        annotations:
          summary: "The size limit of {{ $labels.namespace }} in {{ $labels.cluster }} refuses commands that add data."
          runbook: docs/operate/alerts.md#flotillanamespaceoverlimit
      - alert: FlotillaCommandsSlow
        expr: >-
          histogram_quantile(0.99, sum by (le, cluster, instance, class)
          (rate(flotilla_command_seconds_bucket{class!="connection"}[5m]))) > 0.5
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "One {{ $labels.class }} in 100 takes over 0.5 s on {{ $labels.instance }}."
          runbook: docs/operate/alerts.md#flotillacommandsslow
      - alert: FlotillaWritesThrottled
        expr: flotilla_storage_pressure > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} throttles writes."
          runbook: docs/operate/alerts.md#flotillawritesthrottled
      - alert: FlotillaCertificateExpires
        expr: flotilla_certificate_seconds_left < 30 * 86400
        labels: {severity: warning}
        annotations:
          summary: "A certificate of {{ $labels.instance }} expires within 30 days."
          runbook: docs/operate/alerts.md#flotillacertificateexpires
      - alert: FlotillaCertificateReloadFails
        expr: flotilla_certificate_reload_failing == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot use its new certificate files."
          runbook: docs/operate/alerts.md#flotillacertificatereloadfails
      - alert: FlotillaClockAhead
        expr: >-
          max by (cluster, instance) (flotilla_clock_ahead_seconds and flotilla_group_leads == 1)
          > 0.5
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "The clock of {{ $labels.instance }} runs ahead."
          runbook: docs/operate/alerts.md#flotillaclockahead
      - alert: FlotillaClockJumped
        expr: flotilla_clock_jump_ignored_seconds > 0
        labels: {severity: critical}
        annotations:
          summary: "The clock of {{ $labels.instance }} has jumped ahead."
          runbook: docs/operate/alerts.md#flotillaclockjumped
