# Each alert fires on one set of samples and stays quiet on another: promtool test rules FILE.
rule_files: [alerts.yml]
evaluation_interval: 1m
tests:
  - interval: 1m
    input_series:
      - series: 'up{cluster="a",instance="n1",job="flotilla"}'
        values: '0x30'
    alert_rule_test:
      - eval_time: 25m
        alertname: FlotillaProcessDown
        exp_alerts:
          - exp_labels: {severity: warning, cluster: a, instance: n1, job: flotilla}
            exp_annotations:
              summary: "n1 does not answer scrapes."
              runbook: docs/operate/alerts.md#flotillaprocessdown
  - interval: 1m
    input_series:
      - series: 'up{cluster="a",instance="n1",job="flotilla"}'
        values: '1x30'
    alert_rule_test:
      - {eval_time: 25m, alertname: FlotillaProcessDown, exp_alerts: []}
  - interval: 1m
    input_series:
      - series: 'flotilla_node_ready{cluster="a",instance="n1"}'
        values: '0x30'
    alert_rule_test:
      - eval_time: 25m
        alertname: FlotillaNodeNotReady
        exp_alerts:
          - exp_labels: {severity: warning, cluster: a, instance: n1}
            exp_annotations:
              summary: "Node n1 cannot serve every key."
              runbook: docs/operate/alerts.md#flotillanodenotready
  - interval: 1m
    input_series:
      - series: 'flotilla_node_ready{cluster="a",instance="n1"}'
        values: '1x30'
    alert_rule_test:
      - {eval_time: 25m, alertname: FlotillaNodeNotReady, exp_alerts: []}
  - interval: 1m
    input_series:
      - series: 'flotilla_groups_without_leader{cluster="a",instance="n1"}'
        values: '2x30'
    alert_rule_test:
      - eval_time: 25m
        alertname: FlotillaGroupsWithoutLeader
        exp_alerts:
          - exp_labels: {severity: critical, cluster: a, instance: n1}
            exp_annotations:
              summary: "Node n1 has groups without a leader."
              runbook: docs/operate/alerts.md#flotillagroupswithoutleader
  - interval: 1m
    input_series:
      - series: 'flotilla_groups_without_leader{cluster="a",instance="n1"}'
        values: '0x30'
    alert_rule_test:
      - {eval_time: 25m, alertname: FlotillaGroupsWithoutLeader, exp_alerts: []}
  - interval: 1m
    input_series:
      - series: 'flotilla_pd_groups_under_replicated{cluster="a",instance="n1"}'
        values: '1x30'
    alert_rule_test:
      - eval_time: 25m
        alertname: FlotillaUnderReplicated
        exp_alerts:
          - exp_labels: {severity: warning, cluster: a, instance: n1}
            exp_annotations:
              summary: "Cluster a has groups with a missing or lagging replica."
              runbook: docs/operate/alerts.md#flotillaunderreplicated
  - interval: 1m
    input_series:
      - series: 'flotilla_pd_groups_under_replicated{cluster="a",instance="n1"}'
        values: '0x30'
    alert_rule_test:
      - {eval_time: 25m, alertname: FlotillaUnderReplicated, exp_alerts: []}
  - interval: 1m
    input_series:
      - series: 'flotilla_raft_leader_changes_total{cluster="a",instance="n1"}'
        values: '0+1x30'
      - series: 'flotilla_group_leads{cluster="a",instance="n1"}'
        values: '1x30'
    alert_rule_test:
      - eval_time: 25m
        alertname: FlotillaFrequentElections
        exp_alerts:
          - exp_labels: {severity: warning, cluster: a, instance: n1}
            exp_annotations:
              summary: "The groups on n1 change leaders often."
              runbook: docs/operate/alerts.md#flotillafrequentelections
  - interval: 1m
    input_series:
      - series: 'flotilla_raft_leader_changes_total{cluster="a",instance="n1"}'
        values: '0x15 3x15'
      - series: 'flotilla_group_leads{cluster="a",instance="n1"}'
        values: '1x30'
    alert_rule_test:
      - {eval_time: 25m, alertname: FlotillaFrequentElections, exp_alerts: []}
  - interval: 1m
    input_series:
      - series: 'flotilla_pd_leads{cluster="a",instance="n1"}'
        values: '0x30'
    alert_rule_test:
      - eval_time: 25m
        alertname: FlotillaNoPdLeader
        exp_alerts:
          - exp_labels: {severity: critical, cluster: a}
            exp_annotations:
              summary: "No PD leads cluster a."
              runbook: docs/operate/alerts.md#flotillanopdleader
  - interval: 1m
    input_series:
      - series: 'flotilla_pd_leads{cluster="a",instance="n1"}'
        values: '1x30'
    alert_rule_test:
      - {eval_time: 25m, alertname: FlotillaNoPdLeader, exp_alerts: []}
  - interval: 1m
    input_series:
      - series: 'flotilla_pd_problems{cluster="a",instance="n1"}'
        values: '1x30'
    alert_rule_test:
      - eval_time: 25m
        alertname: FlotillaPdReportsProblems
        exp_alerts:
          - exp_labels: {severity: warning, cluster: a, instance: n1}
            exp_annotations:
              summary: "Cluster a is not healthy."
              runbook: docs/operate/alerts.md#flotillapdreportsproblems
  - interval: 1m
    input_series:
      - series: 'flotilla_pd_problems{cluster="a",instance="n1"}'
        values: '0x30'
    alert_rule_test:
      - {eval_time: 25m, alertname: FlotillaPdReportsProblems, exp_alerts: []}
  - interval: 1m
    input_series:
      - series: 'flotilla_node_link_lag_seconds{cluster="a",instance="n1",peer="b"}'
        values: '11x30'
    alert_rule_test:
      - eval_time: 25m
        alertname: FlotillaPeerBehind
        exp_alerts:
          - exp_labels: {severity: critical, cluster: a, peer: b}
            exp_annotations:
              summary: "b lacks writes of a that are over 10 s old."
              runbook: docs/operate/alerts.md#flotillapeerbehind
  - interval: 1m
    input_series:
      - series: 'flotilla_node_link_lag_seconds{cluster="a",instance="n1",peer="b"}'
        values: '1x30'
    alert_rule_test:
      - {eval_time: 25m, alertname: FlotillaPeerBehind, exp_alerts: []}
  - interval: 1m
    input_series:
      - series: 'flotilla_link_live{cluster="a",instance="n1",peer="b",group="1"}'
        values: '0x30'
    alert_rule_test:
      - eval_time: 25m
        alertname: FlotillaLinkStopped
        exp_alerts:
          - exp_labels: {severity: warning, cluster: a, peer: b}
            exp_annotations:
              summary: "The link from a to b has stopped."
              runbook: docs/operate/alerts.md#flotillalinkstopped
  - interval: 1m
    input_series:
      - series: 'flotilla_link_live{cluster="a",instance="n1",peer="b",group="1"}'
        values: 'NaN 1x30'
    alert_rule_test:
      - {eval_time: 25m, alertname: FlotillaLinkStopped, exp_alerts: []}
  - interval: 1m
    input_series:
      - series: 'flotilla_backlog_bytes{cluster="a",instance="n1",group="1"}'
        values: '90x30'
      - series: 'flotilla_backlog_budget_bytes{cluster="a",instance="n1"}'
        values: '100x30'
    alert_rule_test:
      - eval_time: 25m
        alertname: FlotillaBacklogNearLimit
        exp_alerts:
          - exp_labels: {severity: warning, cluster: a, instance: n1}
            exp_annotations:
              summary: "A backlog on n1 is over 80% of its budget."
              runbook: docs/operate/alerts.md#flotillabacklognearlimit
  - interval: 1m
    input_series:
      - series: 'flotilla_backlog_bytes{cluster="a",instance="n1",group="1"}'
        values: '70x30'
      - series: 'flotilla_backlog_budget_bytes{cluster="a",instance="n1"}'
        values: '100x30'
    alert_rule_test:
      - {eval_time: 25m, alertname: FlotillaBacklogNearLimit, exp_alerts: []}
  - interval: 1m
    input_series:
      - series: 'flotilla_link_different_slots{cluster="a",instance="n1",peer="b",group="1"}'
        values: '1x30'
    alert_rule_test:
      - eval_time: 25m
        alertname: FlotillaClustersDiffer
        exp_alerts:
          - exp_labels: {severity: critical, cluster: a, peer: b}
            exp_annotations:
              summary: "a and b hold different data."
              runbook: docs/operate/alerts.md#flotillaclustersdiffer
  - interval: 1m
    input_series:
      - series: 'flotilla_link_different_slots{cluster="a",instance="n1",peer="b",group="1"}'
        values: '0x30'
    alert_rule_test:
      - {eval_time: 25m, alertname: FlotillaClustersDiffer, exp_alerts: []}
  - interval: 1m
    input_series:
      - series: 'flotilla_link_audit_age_seconds{cluster="a",instance="n1",peer="b",group="1"}'
        values: '15000x30'
    alert_rule_test:
      - eval_time: 25m
        alertname: FlotillaAntiEntropyOverdue
        exp_alerts:
          - exp_labels: {severity: warning, cluster: a, peer: b}
            exp_annotations:
              summary: "a has not compared its data with b for four hours."
              runbook: docs/operate/alerts.md#flotillaantientropyoverdue
  - interval: 1m
    input_series:
      - series: 'flotilla_link_audit_age_seconds{cluster="a",instance="n1",peer="b",group="1"}'
        values: '3600x30'
    alert_rule_test:
      - {eval_time: 25m, alertname: FlotillaAntiEntropyOverdue, exp_alerts: []}
  - interval: 1m
    input_series:
      - series: 'flotilla_archive_lag_seconds{cluster="a",instance="n1"}'
        values: '400x30'
    alert_rule_test:
      - eval_time: 25m
        alertname: FlotillaArchiveBehind
        exp_alerts:
          - exp_labels: {severity: warning, cluster: a}
            exp_annotations:
              summary: "An archive of a lacks writes that are over 5 minutes old."
              runbook: docs/operate/alerts.md#flotillaarchivebehind
  - interval: 1m
    input_series:
      - series: 'flotilla_archive_lag_seconds{cluster="a",instance="n1"}'
        values: '12x30'
    alert_rule_test:
      - {eval_time: 25m, alertname: FlotillaArchiveBehind, exp_alerts: []}
  - interval: 1m
    input_series:
      - series: 'flotilla_storage_damaged{cluster="a",instance="n1"}'
        values: '1x30'
    alert_rule_test:
      - eval_time: 25m
        alertname: FlotillaStorageDamaged
        exp_alerts:
          - exp_labels: {severity: critical, cluster: a, instance: n1}
            exp_annotations:
              summary: "The storage of n1 is damaged."
              runbook: docs/operate/alerts.md#flotillastoragedamaged
  - interval: 1m
    input_series:
      - series: 'flotilla_storage_damaged{cluster="a",instance="n1"}'
        values: '0x30'
    alert_rule_test:
      - {eval_time: 25m, alertname: FlotillaStorageDamaged, exp_alerts: []}
  - interval: 1m
    input_series:
      - series: 'flotilla_disk_free_bytes{cluster="a",instance="n1"}'
        values: '10000-100x30'
      - series: 'flotilla_disk_reserve_bytes{cluster="a",instance="n1"}'
        values: '500x30'
    alert_rule_test:
      - eval_time: 25m
        alertname: FlotillaDiskFillingUp
        exp_alerts:
          - exp_labels: {severity: warning, cluster: a, instance: n1}
            exp_annotations:
              summary: "The disk of n1 is nearly full, or will be within a day."
              runbook: docs/operate/alerts.md#flotilladiskfillingup
  - interval: 1m
    input_series:
      - series: 'flotilla_disk_free_bytes{cluster="a",instance="n1"}'
        values: '10000x30'
      - series: 'flotilla_disk_reserve_bytes{cluster="a",instance="n1"}'
        values: '500x30'
    alert_rule_test:
      - {eval_time: 25m, alertname: FlotillaDiskFillingUp, exp_alerts: []}
  # n1 reaches its reserve after 22 hours, and n2 after 33.
  - interval: 1m
    input_series:
      - series: 'flotilla_disk_free_bytes{cluster="a",instance="n1"}'
        values: '20300-15x130'
      - series: 'flotilla_disk_free_bytes{cluster="a",instance="n2"}'
        values: '20300-10x130'
      - series: 'flotilla_disk_reserve_bytes{cluster="a",instance="n1"}'
        values: '500x130'
      - series: 'flotilla_disk_reserve_bytes{cluster="a",instance="n2"}'
        values: '500x130'
    alert_rule_test:
      - {eval_time: 30m, alertname: FlotillaDiskFillingUp, exp_alerts: []}
      - eval_time: 2h
        alertname: FlotillaDiskFillingUp
        exp_alerts:
          - exp_labels: {severity: warning, cluster: a, instance: n1}
            exp_annotations:
              summary: "The disk of n1 is nearly full, or will be within a day."
              runbook: docs/operate/alerts.md#flotilladiskfillingup
  - interval: 1m
    input_series:
      - series: 'flotilla_replicas_stopped{cluster="a",instance="n1"}'
        values: '0x10 3x10 0x10'
    alert_rule_test:
      - {eval_time: 5m, alertname: FlotillaReplicasStopped, exp_alerts: []}
      - eval_time: 15m
        alertname: FlotillaReplicasStopped
        exp_alerts:
          - exp_labels: {severity: critical, cluster: a, instance: n1}
            exp_annotations:
              summary: "Replicas on n1 have stopped for lack of disk space."
              runbook: docs/operate/alerts.md#flotillareplicasstopped
      - {eval_time: 25m, alertname: FlotillaReplicasStopped, exp_alerts: []}
  # The size passes the limit, and writes are refused until it is below 95%.
  - interval: 1m
    input_series:
      - series: 'flotilla_pd_namespace_bytes{cluster="a",instance="pd1",namespace="jobs"}'
        values: '79x4 80x4 101x4 97x4 90x4 50x4'
      - series: 'flotilla_pd_namespace_max_bytes{cluster="a",instance="pd1",namespace="jobs"}'
        values: '100x29'
      - series: 'flotilla_pd_namespace_over_limit{cluster="a",instance="pd1",namespace="jobs"}'
        values: '0x9 1x9 0x9'
    alert_rule_test:
      - {eval_time: 4m, alertname: FlotillaNamespaceNearLimit, exp_alerts: []}
      - {eval_time: 5m, alertname: FlotillaNamespaceNearLimit, exp_alerts: []}
      - eval_time: 6m
        alertname: FlotillaNamespaceNearLimit
        exp_alerts:
          - exp_labels: {severity: warning, cluster: a, namespace: jobs}
            exp_annotations:
              summary: "jobs in a has reached 80% of its size limit."
              runbook: docs/operate/alerts.md#flotillanamespacenearlimit
      - {eval_time: 9m, alertname: FlotillaNamespaceOverLimit, exp_alerts: []}
      - eval_time: 10m
        alertname: FlotillaNamespaceOverLimit
        exp_alerts:
          - exp_labels: {severity: critical, cluster: a, namespace: jobs}
            exp_annotations:
              summary: "The size limit of jobs in a refuses commands that add data."
              runbook: docs/operate/alerts.md#flotillanamespaceoverlimit
      - {eval_time: 10m, alertname: FlotillaNamespaceNearLimit, exp_alerts: []}
      - eval_time: 19m
        alertname: FlotillaNamespaceOverLimit
        exp_alerts:
          - exp_labels: {severity: critical, cluster: a, namespace: jobs}
            exp_annotations:
              summary: "The size limit of jobs in a refuses commands that add data."
              runbook: docs/operate/alerts.md#flotillanamespaceoverlimit
      - {eval_time: 19m, alertname: FlotillaNamespaceNearLimit, exp_alerts: []}
      - {eval_time: 20m, alertname: FlotillaNamespaceOverLimit, exp_alerts: []}
      - eval_time: 21m
        alertname: FlotillaNamespaceNearLimit
        exp_alerts:
          - exp_labels: {severity: warning, cluster: a, namespace: jobs}
            exp_annotations:
              summary: "jobs in a has reached 80% of its size limit."
              runbook: docs/operate/alerts.md#flotillanamespacenearlimit
      - {eval_time: 25m, alertname: FlotillaNamespaceNearLimit, exp_alerts: []}
  # `default` has no limit, and the size of `jobs` is unknown.
  - interval: 1m
    input_series:
      - series: 'flotilla_pd_namespace_bytes{cluster="a",instance="pd1",namespace="default"}'
        values: '1000x3'
      - series: 'flotilla_pd_namespace_max_bytes{cluster="a",instance="pd1",namespace="default"}'
        values: 'NaN NaN NaN NaN'
      - series: 'flotilla_pd_namespace_over_limit{cluster="a",instance="pd1",namespace="default"}'
        values: '0x3'
      - series: 'flotilla_pd_namespace_bytes{cluster="a",instance="pd1",namespace="jobs"}'
        values: 'NaN NaN NaN NaN'
      - series: 'flotilla_pd_namespace_max_bytes{cluster="a",instance="pd1",namespace="jobs"}'
        values: '100x3'
      - series: 'flotilla_pd_namespace_over_limit{cluster="a",instance="pd1",namespace="jobs"}'
        values: '0x3'
    alert_rule_test:
      - {eval_time: 3m, alertname: FlotillaNamespaceNearLimit, exp_alerts: []}
      - {eval_time: 3m, alertname: FlotillaNamespaceOverLimit, exp_alerts: []}
  # pd2 has taken over from pd1. The namespace is over its limit only in b, and is then dropped.
  - interval: 1m
    input_series:
      - series: 'flotilla_pd_namespace_bytes{cluster="a",instance="pd1",namespace="jobs"}'
        values: 'NaN NaN NaN NaN NaN'
      - series: 'flotilla_pd_namespace_max_bytes{cluster="a",instance="pd1",namespace="jobs"}'
        values: 'NaN NaN NaN NaN NaN'
      - series: 'flotilla_pd_namespace_over_limit{cluster="a",instance="pd1",namespace="jobs"}'
        values: '0x4'
      - series: 'flotilla_pd_namespace_bytes{cluster="a",instance="pd2",namespace="jobs"}'
        values: '90x2 NaN NaN'
      - series: 'flotilla_pd_namespace_max_bytes{cluster="a",instance="pd2",namespace="jobs"}'
        values: '100x2 NaN NaN'
      - series: 'flotilla_pd_namespace_over_limit{cluster="a",instance="pd2",namespace="jobs"}'
        values: '0x4'
      - series: 'flotilla_pd_namespace_bytes{cluster="b",instance="pd1",namespace="jobs"}'
        values: 'NaN NaN NaN NaN NaN'
      - series: 'flotilla_pd_namespace_max_bytes{cluster="b",instance="pd1",namespace="jobs"}'
        values: 'NaN NaN NaN NaN NaN'
      - series: 'flotilla_pd_namespace_over_limit{cluster="b",instance="pd1",namespace="jobs"}'
        values: '0x4'
      - series: 'flotilla_pd_namespace_bytes{cluster="b",instance="pd2",namespace="jobs"}'
        values: '110x2 NaN NaN'
      - series: 'flotilla_pd_namespace_max_bytes{cluster="b",instance="pd2",namespace="jobs"}'
        values: '100x2 NaN NaN'
      - series: 'flotilla_pd_namespace_over_limit{cluster="b",instance="pd2",namespace="jobs"}'
        values: '1x2 0x1'
    alert_rule_test:
      - eval_time: 2m
        alertname: FlotillaNamespaceNearLimit
        exp_alerts:
          - exp_labels: {severity: warning, cluster: a, namespace: jobs}
            exp_annotations:
              summary: "jobs in a has reached 80% of its size limit."
              runbook: docs/operate/alerts.md#flotillanamespacenearlimit
      - eval_time: 2m
        alertname: FlotillaNamespaceOverLimit
        exp_alerts:
          - exp_labels: {severity: critical, cluster: b, namespace: jobs}
            exp_annotations:
              summary: "The size limit of jobs in b refuses commands that add data."
              runbook: docs/operate/alerts.md#flotillanamespaceoverlimit
      - {eval_time: 4m, alertname: FlotillaNamespaceNearLimit, exp_alerts: []}
      - {eval_time: 4m, alertname: FlotillaNamespaceOverLimit, exp_alerts: []}
  - interval: 1m
    input_series:
      - series: 'flotilla_storage_pressure{cluster="a",instance="n1"}'
        values: '0.5x30'
    alert_rule_test:
      - eval_time: 25m
        alertname: FlotillaWritesThrottled
        exp_alerts:
          - exp_labels: {severity: warning, cluster: a, instance: n1}
            exp_annotations:
              summary: "n1 throttles writes."
              runbook: docs/operate/alerts.md#flotillawritesthrottled
  - interval: 1m
    input_series:
      - series: 'flotilla_storage_pressure{cluster="a",instance="n1"}'
        values: '0x30'
    alert_rule_test:
      - {eval_time: 25m, alertname: FlotillaWritesThrottled, exp_alerts: []}
  - interval: 1m
    input_series:
      - series: 'flotilla_certificate_seconds_left{cluster="a",instance="n1"}'
        values: '86400x30'
    alert_rule_test:
      - eval_time: 25m
        alertname: FlotillaCertificateExpires
        exp_alerts:
          - exp_labels: {severity: warning, cluster: a, instance: n1}
            exp_annotations:
              summary: "A certificate of n1 expires within 30 days."
              runbook: docs/operate/alerts.md#flotillacertificateexpires
  - interval: 1m
    input_series:
      - series: 'flotilla_certificate_seconds_left{cluster="a",instance="n1"}'
        values: '8640000x30'
    alert_rule_test:
      - {eval_time: 25m, alertname: FlotillaCertificateExpires, exp_alerts: []}
  - interval: 1m
    input_series:
      - series: 'flotilla_certificate_reload_failing{cluster="a",instance="n1"}'
        values: '1x30'
    alert_rule_test:
      - eval_time: 25m
        alertname: FlotillaCertificateReloadFails
        exp_alerts:
          - exp_labels: {severity: warning, cluster: a, instance: n1}
            exp_annotations:
              summary: "n1 cannot use its new certificate files."
              runbook: docs/operate/alerts.md#flotillacertificatereloadfails
  - interval: 1m
    input_series:
      - series: 'flotilla_certificate_reload_failing{cluster="a",instance="n1"}'
        values: '0x30'
    alert_rule_test:
      - {eval_time: 25m, alertname: FlotillaCertificateReloadFails, exp_alerts: []}
  - interval: 1m
    input_series:
      - series: 'flotilla_clock_ahead_seconds{cluster="a",instance="n1",group="1"}'
        values: '2x30'
      - series: 'flotilla_group_leads{cluster="a",instance="n1",group="1"}'
        values: '1x30'
    alert_rule_test:
      - eval_time: 25m
        alertname: FlotillaClockAhead
        exp_alerts:
          - exp_labels: {severity: warning, cluster: a, instance: n1}
            exp_annotations:
              summary: "The clock of n1 runs ahead."
              runbook: docs/operate/alerts.md#flotillaclockahead
  - interval: 1m
    input_series:
      - series: 'flotilla_clock_ahead_seconds{cluster="a",instance="n1",group="1"}'
        values: '2x30'
      - series: 'flotilla_group_leads{cluster="a",instance="n1",group="1"}'
        values: '0x30'
    alert_rule_test:
      - {eval_time: 25m, alertname: FlotillaClockAhead, exp_alerts: []}
  - interval: 1m
    input_series:
      - series: 'flotilla_clock_jump_ignored_seconds{cluster="a",instance="n1"}'
        values: '3600x30'
    alert_rule_test:
      - eval_time: 25m
        alertname: FlotillaClockJumped
        exp_alerts:
          - exp_labels: {severity: critical, cluster: a, instance: n1}
            exp_annotations:
              summary: "The clock of n1 has jumped ahead."
              runbook: docs/operate/alerts.md#flotillaclockjumped
  - interval: 1m
    input_series:
      - series: 'flotilla_clock_jump_ignored_seconds{cluster="a",instance="n1"}'
        values: '0x30'
    alert_rule_test:
      - {eval_time: 25m, alertname: FlotillaClockJumped, exp_alerts: []}
  - interval: 1m
    input_series:
      - series: 'flotilla_pd_home_open{cluster="a",namespace="jobs"}'
        values: '0x10 1x20'
      - series: 'flotilla_pd_home_open{cluster="b",namespace="jobs"}'
        values: '1x30'
    alert_rule_test:
      - {eval_time: 9m, alertname: FlotillaTwoHomes, exp_alerts: []}
      - eval_time: 25m
        alertname: FlotillaTwoHomes
        exp_alerts:
          - exp_labels: {severity: critical, namespace: jobs}
            exp_annotations:
              summary: "Two clusters accept writes to jobs."
              runbook: docs/operate/alerts.md#flotillatwohomes
  - interval: 1m
    input_series:
      - series: 'flotilla_pd_crisis_namespaces{cluster="a",kind="writes-stopped"}'
        values: '0x10 1x20'
    alert_rule_test:
      - {eval_time: 9m, alertname: FlotillaWritesStopped, exp_alerts: []}
      - eval_time: 25m
        alertname: FlotillaWritesStopped
        exp_alerts:
          - exp_labels: {severity: critical, cluster: a}
            exp_annotations:
              summary: "Cluster a sees no home that accepts writes."
              runbook: docs/operate/alerts.md#flotillawritesstopped
  - interval: 1m
    input_series:
      - series: 'flotilla_pd_crisis_namespaces{cluster="a",kind="one-copy"}'
        values: '0x10 1x20'
    alert_rule_test:
      - {eval_time: 9m, alertname: FlotillaOneCopyLeft, exp_alerts: []}
      - eval_time: 25m
        alertname: FlotillaOneCopyLeft
        exp_alerts:
          - exp_labels: {severity: warning, cluster: a}
            exp_annotations:
              summary: "Cluster a sees only one current copy of its data."
              runbook: docs/operate/alerts.md#flotillaonecopyleft
  - interval: 1m
    input_series:
      - series: 'flotilla_pd_home_leased{cluster="a",namespace="jobs"}'
        values: '1x10 0x20'
    alert_rule_test:
      - {eval_time: 9m, alertname: FlotillaHomeWithoutLease, exp_alerts: []}
      - eval_time: 25m
        alertname: FlotillaHomeWithoutLease
        exp_alerts:
          - exp_labels: {severity: critical, namespace: jobs}
            exp_annotations:
              summary: "The home of jobs has no lease, and accepts no writes."
              runbook: docs/operate/alerts.md#flotillahomewithoutlease
  - interval: 1m
    input_series:
      - series: 'flotilla_pd_failover_possible{cluster="a",namespace="jobs"}'
        values: '1x10 0x20'
    alert_rule_test:
      - {eval_time: 9m, alertname: FlotillaFailoverImpossible, exp_alerts: []}
      - eval_time: 25m
        alertname: FlotillaFailoverImpossible
        exp_alerts:
          - exp_labels: {severity: warning, namespace: jobs}
            exp_annotations:
              summary: "jobs could not fail over if its home were lost now."
              runbook: docs/operate/alerts.md#flotillafailoverimpossible
  - interval: 1m
    input_series:
      - series: 'flotilla_pd_voters_absent{cluster="a",namespace="jobs"}'
        values: '0x10 1x20'
    alert_rule_test:
      - {eval_time: 9m, alertname: FlotillaVoterAbsent, exp_alerts: []}
      - eval_time: 25m
        alertname: FlotillaVoterAbsent
        exp_alerts:
          - exp_labels: {severity: warning, cluster: a}
            exp_annotations:
              summary: "Cluster a lacks the vote of a cluster or witness."
              runbook: docs/operate/alerts.md#flotillavoterabsent
  - interval: 1m
    input_series:
      - series: 'flotilla_pd_home_alone{cluster="a",namespace="jobs"}'
        values: '0x10 1x20'
    alert_rule_test:
      - {eval_time: 9m, alertname: FlotillaHomeWritesAlone, exp_alerts: []}
      - eval_time: 25m
        alertname: FlotillaHomeWritesAlone
        exp_alerts:
          - exp_labels: {severity: warning, namespace: jobs}
            exp_annotations:
              summary: "Writes to jobs no longer wait for another cluster."
              runbook: docs/operate/alerts.md#flotillahomewritesalone
  - interval: 1m
    input_series:
      - series: 'flotilla_pd_automatic_failovers_total{cluster="a"}'
        values: '_x15 1x30'
    alert_rule_test:
      - {eval_time: 9m, alertname: FlotillaFailedOver, exp_alerts: []}
      - eval_time: 25m
        alertname: FlotillaFailedOver
        exp_alerts:
          - exp_labels: {severity: warning, cluster: a}
            exp_annotations:
              summary: "Cluster a has seen an automatic failover."
              runbook: docs/operate/alerts.md#flotillafailedover
      - {eval_time: 35m, alertname: FlotillaFailedOver, exp_alerts: []}
  - interval: 15s
    input_series:
      - series: 'flotilla_forwarding_writes_total{cluster="a",outcome="done"}'
        values: '0+100x120'
      # One burst, as in a failover, and later ten minutes of failures.
      - series: 'flotilla_forwarding_writes_total{cluster="a",outcome="unknown"}'
        values: '0x19 50x100'
      - series: 'flotilla_forwarding_writes_total{cluster="a",outcome="not_applied"}'
        values: '0x59 0+1x40 40x20'
    alert_rule_test:
      - {eval_time: 6m, alertname: FlotillaForwardingFails, exp_alerts: []}
      - {eval_time: 8m, alertname: FlotillaForwardingFails, exp_alerts: []}
      - eval_time: 20m
        alertname: FlotillaForwardingFails
        exp_alerts:
          - exp_labels: {severity: critical, cluster: a}
            exp_annotations:
              summary: "Writes that cluster a forwards to a home keep failing."
              runbook: docs/operate/alerts.md#flotillaforwardingfails
      - {eval_time: 28m, alertname: FlotillaForwardingFails, exp_alerts: []}
  # `b` has a process left, and `w` is a witness.
  - interval: 1m
    input_series:
      - series: 'up{cluster="a",instance="n1",job="flotilla"}'
        values: '1 0x30'
      - series: 'up{cluster="b",instance="n2",job="flotilla"}'
        values: '1 0x30'
      - series: 'up{cluster="b",instance="n3",job="flotilla"}'
        values: '1x30'
      - series: 'up{cluster="w",instance="w1",job="flotilla"}'
        values: '1 0x30'
      - series: 'flotilla_witness_namespaces{cluster="w",instance="w1"}'
        values: '1 stale'
    alert_rule_test:
      - eval_time: 25m
        alertname: FlotillaClusterDown
        exp_alerts:
          - exp_labels: {severity: critical, cluster: a}
            exp_annotations:
              summary: "No process of cluster a answers scrapes."
              runbook: docs/operate/alerts.md#flotillaclusterdown
  - interval: 1m
    input_series:
      - series: 'flotilla_command_seconds_bucket{cluster="a",instance="n1",class="write",le="0.5"}'
        values: '0+950x30'
      - series: 'flotilla_command_seconds_bucket{cluster="a",instance="n1",class="write",le="1"}'
        values: '0+1000x30'
      - series: 'flotilla_command_seconds_bucket{cluster="a",instance="n1",class="write",le="+Inf"}'
        values: '0+1000x30'
    alert_rule_test:
      - eval_time: 25m
        alertname: FlotillaCommandsSlow
        exp_alerts:
          - exp_labels: {severity: warning, cluster: a, instance: n1, class: write}
            exp_annotations:
              summary: "One write in 100 takes over 0.5 s on n1."
              runbook: docs/operate/alerts.md#flotillacommandsslow
  - interval: 1m
    input_series:
      - series: 'flotilla_command_seconds_bucket{cluster="a",instance="n1",class="write",le="0.5"}'
        values: '0+995x30'
      - series: 'flotilla_command_seconds_bucket{cluster="a",instance="n1",class="write",le="1"}'
        values: '0+1000x30'
      - series: 'flotilla_command_seconds_bucket{cluster="a",instance="n1",class="write",le="+Inf"}'
        values: '0+1000x30'
    alert_rule_test:
      - {eval_time: 25m, alertname: FlotillaCommandsSlow, exp_alerts: []}
