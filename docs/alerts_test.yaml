# The expected alerts of alerts.yaml for given series. Run with `promtool test rules docs/alerts_test.yaml`.
rule_files: [alerts.yaml]
evaluation_interval: 15s
tests:
  - name: SelvedgeBrokerDown
    interval: 15s
    input_series:
      - series: 'up{job="selvedge",instance="b1:9443"}'
        values: 1x4 0x20
    alert_rule_test:
      - {alertname: SelvedgeBrokerDown, eval_time: 1m, exp_alerts: []}
      - alertname: SelvedgeBrokerDown
        eval_time: 3m
        exp_alerts:
          - exp_labels: {job: "selvedge", instance: "b1:9443", severity: "page"}
            exp_annotations:
              summary: "broker b1:9443 does not respond"
              runbook: runbooks/SE0420.md
  - name: SelvedgeNoLeader
    interval: 15s
    input_series:
      - series: 'selvedge_cluster_leader{job="selvedge",instance="b1:9443"}'
        values: 1x4 0x20
      - series: 'selvedge_cluster_leader{job="selvedge",instance="b2:9443"}'
        values: 0x24
    alert_rule_test:
      - {alertname: SelvedgeNoLeader, eval_time: 1m, exp_alerts: []}
      - alertname: SelvedgeNoLeader
        eval_time: 3m
        exp_alerts:
          - exp_labels: {job: "selvedge", severity: "page"}
            exp_annotations:
              summary: "no leader: changes are impossible, and leases are expiring"
              runbook: runbooks/SE0414.md
  - name: SelvedgeNoLease
    interval: 15s
    input_series:
      - series: 'selvedge_cluster_lease_left_seconds{job="selvedge",instance="b1:9443"}'
        values: 9x4 0x20
    alert_rule_test:
      - {alertname: SelvedgeNoLease, eval_time: 1m, exp_alerts: []}
      - alertname: SelvedgeNoLease
        eval_time: 3m
        exp_alerts:
          - exp_labels: {job: "selvedge", instance: "b1:9443", severity: "page"}
            exp_annotations:
              summary: "broker b1:9443 has no freshness lease and forwards nothing"
              runbook: runbooks/SE0413.md
  - name: SelvedgeFlowsHeld
    interval: 15s
    input_series:
      - series: 'selvedge_relay_flows_held{job="selvedge",instance="b1:9443"}'
        values: 0x4 12x20
    alert_rule_test:
      - {alertname: SelvedgeFlowsHeld, eval_time: 1m, exp_alerts: []}
      - alertname: SelvedgeFlowsHeld
        eval_time: 3m
        exp_alerts:
          - exp_labels: {job: "selvedge", instance: "b1:9443", severity: "page"}
            exp_annotations:
              summary: "12 flow directions are paused on b1:9443, waiting for the lease"
              runbook: runbooks/SE0413.md
  - name: SelvedgePeerSilent
    interval: 15s
    input_series:
      - series: 'selvedge_cluster_peer_silent_seconds{job="selvedge",instance="b1:9443",node="7"}'
        values: 0x4 20x20
      - series: 'selvedge_cluster_leader{job="selvedge",instance="b1:9443"}'
        values: 1x24
      - series: 'selvedge_cluster_peer_silent_seconds{job="selvedge",instance="b2:9443",node="8"}'
        values: 99x24
      - series: 'selvedge_cluster_leader{job="selvedge",instance="b2:9443"}'
        values: 0x24
    alert_rule_test:
      - {alertname: SelvedgePeerSilent, eval_time: 1m, exp_alerts: []}
      - alertname: SelvedgePeerSilent
        eval_time: 3m
        exp_alerts:
          - exp_labels: {job: "selvedge", instance: "b1:9443", node: "7", severity: "page"}
            exp_annotations:
              summary: "the leader has not heard from node 7 for 20s"
              runbook: runbooks/SE0408.md
  - name: SelvedgePeerRefused
    interval: 15s
    input_series:
      - series: 'selvedge_cluster_peer_refused_total{job="selvedge",instance="b1:9443",reason="epoch"}'
        values: 0x8 3x20
      - series: 'selvedge_cluster_peer_refused_total{job="selvedge",instance="b1:9443",reason="handshake"}'
        values: 0+5x28
      - series: 'selvedge_cluster_peer_refused_total{job="selvedge",instance="b1:9443",reason="host"}'
        values: 0+5x28
    alert_rule_test:
      - {alertname: SelvedgePeerRefused, eval_time: 1m, exp_alerts: []}
      - alertname: SelvedgePeerRefused
        eval_time: 4m
        exp_alerts:
          - exp_labels: {instance: "b1:9443", reason: "epoch", severity: "ticket"}
            exp_annotations:
              summary: "b1:9443 refuses calls from another broker: epoch"
              runbook: runbooks/SE0408.md
  - name: SelvedgePeerLags
    interval: 15s
    input_series:
      - series: 'selvedge_cluster_peer_lag_entries{job="selvedge",instance="b1:9443",node="7"}'
        values: 0x4 20000x20
      - series: 'selvedge_cluster_leader{job="selvedge",instance="b1:9443"}'
        values: 1x24
    alert_rule_test:
      - {alertname: SelvedgePeerLags, eval_time: 2m, exp_alerts: []}
      - alertname: SelvedgePeerLags
        eval_time: 5m
        exp_alerts:
          - exp_labels: {job: "selvedge", instance: "b1:9443", node: "7", severity: "ticket"}
            exp_annotations:
              summary: "node 7 is 20000 entries behind"
              runbook: runbooks/SE0415.md
  - name: SelvedgeStateDiffers
    interval: 15s
    input_series:
      - series: 'selvedge_cluster_state_differs_total{job="selvedge",instance="b1:9443"}'
        values: 0x8 1x20
    alert_rule_test:
      - {alertname: SelvedgeStateDiffers, eval_time: 1m, exp_alerts: []}
      - alertname: SelvedgeStateDiffers
        eval_time: 4m
        exp_alerts:
          - exp_labels: {job: "selvedge", instance: "b1:9443", severity: "page"}
            exp_annotations:
              summary: "brokers have different states, detected by b1:9443"
              runbook: runbooks/SE0119.md
  - name: SelvedgeJournalDiffers
    interval: 15s
    input_series:
      - series: 'selvedge_cluster_journal_differs_total{job="selvedge",instance="b1:9443"}'
        values: 0x8 1x20
    alert_rule_test:
      - {alertname: SelvedgeJournalDiffers, eval_time: 1m, exp_alerts: []}
      - alertname: SelvedgeJournalDiffers
        eval_time: 4m
        exp_alerts:
          - exp_labels: {job: "selvedge", instance: "b1:9443", severity: "page"}
            exp_annotations:
              summary: "b1:9443 received older events that do not match its cluster's"
              runbook: runbooks/SE0119.md
  - name: SelvedgeEnforcingLate
    interval: 15s
    input_series:
      - series: 'selvedge_cluster_enforced_lag_entries{job="selvedge",instance="b1:9443"}'
        values: 3x4 500x20
    alert_rule_test:
      - {alertname: SelvedgeEnforcingLate, eval_time: 1m, exp_alerts: []}
      - alertname: SelvedgeEnforcingLate
        eval_time: 3m
        exp_alerts:
          - exp_labels: {job: "selvedge", instance: "b1:9443", severity: "page"}
            exp_annotations:
              summary: "b1:9443 is 500 entries behind in enforcing changes"
              runbook: runbooks/SE0417.md
  - name: SelvedgeUnknownOutcomes
    interval: 15s
    input_series:
      - series: 'selvedge_cluster_proposals_total{job="selvedge",instance="b1:9443",outcome="unknown"}'
        values: 0x8 2x20
      - series: 'selvedge_cluster_proposals_total{job="selvedge",instance="b1:9443",outcome="done"}'
        values: 0+9x28
    alert_rule_test:
      - {alertname: SelvedgeUnknownOutcomes, eval_time: 1m, exp_alerts: []}
      - alertname: SelvedgeUnknownOutcomes
        eval_time: 4m
        exp_alerts:
          - exp_labels: {instance: "b1:9443", severity: "ticket"}
            exp_annotations:
              summary: "writes through b1:9443 had an unknown outcome"
              runbook: runbooks/SE0416.md
  - name: SelvedgeWritesRefused
    interval: 15s
    input_series:
      - series: 'selvedge_cluster_proposals_total{job="selvedge",instance="b1:9443",outcome="busy"}'
        values: 0x8 0+30x30
    alert_rule_test:
      - {alertname: SelvedgeWritesRefused, eval_time: 2m, exp_alerts: []}
      - alertname: SelvedgeWritesRefused
        eval_time: 6m
        exp_alerts:
          - exp_labels: {instance: "b1:9443", severity: "ticket"}
            exp_annotations:
              summary: "b1:9443 refuses writes because the queue is full"
              runbook: runbooks/SE0418.md
  - name: SelvedgeOverloaded
    interval: 15s
    input_series:
      - series: 'selvedge_overload_level{job="selvedge",instance="b1:9443"}'
        values: 2 1x20 2x30
    alert_rule_test:
      - {alertname: SelvedgeOverloaded, eval_time: 4m, exp_alerts: []}
      - alertname: SelvedgeOverloaded
        eval_time: 10m
        exp_alerts:
          - exp_labels: {job: "selvedge", instance: "b1:9443", severity: "page"}
            exp_annotations:
              summary: "b1:9443 is overloaded and sheds requests"
              runbook: runbooks/SE0424.md
  - name: SelvedgeJobFailing
    interval: 1m
    input_series:
      - series: 'selvedge_job_failures_total{job="selvedge",instance="b1:9443",name="backups"}'
        values: 0x5 1x30
    alert_rule_test:
      - {alertname: SelvedgeJobFailing, eval_time: 4m, exp_alerts: []}
      - alertname: SelvedgeJobFailing
        eval_time: 8m
        exp_alerts:
          - exp_labels: {job: "selvedge", instance: "b1:9443", name: "backups", severity: "ticket"}
            exp_annotations:
              summary: "the job backups of b1:9443 has failed"
              runbook: runbooks/SE0427.md
      - {alertname: SelvedgeJobFailing, eval_time: 20m, exp_alerts: []}
  - name: SelvedgeJobOverdue
    interval: 1m
    input_series:
      - series: 'selvedge_overdue_jobs{job="selvedge",instance="b1:9443"}'
        values: 0x5 1x10
    alert_rule_test:
      - {alertname: SelvedgeJobOverdue, eval_time: 4m, exp_alerts: []}
      - alertname: SelvedgeJobOverdue
        eval_time: 10m
        exp_alerts:
          - exp_labels: {job: "selvedge", instance: "b1:9443", severity: "ticket"}
            exp_annotations:
              summary: "a job of b1:9443 hangs; `selvedge health` names it"
              runbook: runbooks/SE0427.md
  - name: SelvedgeClockOff
    interval: 15s
    input_series:
      - series: 'selvedge_cluster_time_skew_seconds{job="selvedge",instance="b1:9443"}'
        values: 0.1x4 -40x20
    alert_rule_test:
      - {alertname: SelvedgeClockOff, eval_time: 1m, exp_alerts: []}
      - alertname: SelvedgeClockOff
        eval_time: 3m
        exp_alerts:
          - exp_labels: {job: "selvedge", instance: "b1:9443", severity: "ticket"}
            exp_annotations:
              summary: "the clock of b1:9443 differs from cluster time by 40 s"
              runbook: runbooks/SE0403.md
  - name: SelvedgeDiskFills
    interval: 15s
    input_series:
      - series: 'selvedge_cluster_disk_used_percent{job="selvedge",instance="b1:9443"}'
        values: 84x4 90x40
    alert_rule_test:
      - {alertname: SelvedgeDiskFills, eval_time: 1m, exp_alerts: []}
      - alertname: SelvedgeDiskFills
        eval_time: 9m
        exp_alerts:
          - exp_labels: {job: "selvedge", instance: "b1:9443", severity: "ticket"}
            exp_annotations:
              summary: "the data disk of b1:9443 is 90 % full; from 95 % writes may be refused"
              runbook: runbooks/SE0404.md
  - name: SelvedgeDiskFull
    interval: 15s
    input_series:
      - series: 'selvedge_cluster_disk_used_percent{job="selvedge",instance="b1:9443"}'
        values: 92x4 94x20
    alert_rule_test:
      - {alertname: SelvedgeDiskFull, eval_time: 1m, exp_alerts: []}
      - alertname: SelvedgeDiskFull
        eval_time: 4m
        exp_alerts:
          - exp_labels: {job: "selvedge", instance: "b1:9443", severity: "page"}
            exp_annotations:
              summary: "the data disk of b1:9443 is 94 % full; from 95 % writes may be refused"
              runbook: runbooks/SE0404.md
  - name: SelvedgeDiskSlow
    interval: 15s
    input_series:
      - series: 'selvedge_log_sync_seconds_bucket{job="selvedge",instance="b1:9443",le="0.1"}'
        values: 0+90x80
      - series: 'selvedge_log_sync_seconds_bucket{job="selvedge",instance="b1:9443",le="0.25"}'
        values: 0+100x80
      - series: 'selvedge_log_sync_seconds_bucket{job="selvedge",instance="b1:9443",le="+Inf"}'
        values: 0+100x80
    alert_rule_test:
      - alertname: SelvedgeDiskSlow
        eval_time: 12m
        exp_alerts:
          - exp_labels: {instance: "b1:9443", severity: "ticket"}
            exp_annotations:
              summary: "1 % of synced writes on b1:9443 take longer than 235ms"
              runbook: runbooks/SE0405.md
  - name: SelvedgeDiskStalls
    interval: 15s
    input_series:
      - series: 'selvedge_log_sync_max_seconds{job="selvedge",instance="b1:9443"}'
        values: 0.01x4 3x20
    alert_rule_test:
      - {alertname: SelvedgeDiskStalls, eval_time: 1m, exp_alerts: []}
      - alertname: SelvedgeDiskStalls
        eval_time: 2m
        exp_alerts:
          - exp_labels: {job: "selvedge", instance: "b1:9443", severity: "page"}
            exp_annotations:
              summary: "a synced write on b1:9443 took 3s"
              runbook: runbooks/SE0405.md
  - name: SelvedgeLogNotCut
    interval: 15s
    input_series:
      - series: 'selvedge_cluster_log_since_snapshot_bytes{job="selvedge",instance="b1:9443"}'
        values: 2147483648x100
      - series: 'selvedge_cluster_snapshot_age_seconds{job="selvedge",instance="b1:9443"}'
        values: 0+15x100
    alert_rule_test:
      - {alertname: SelvedgeLogNotCut, eval_time: 12m, exp_alerts: []}
      - alertname: SelvedgeLogNotCut
        eval_time: 24m
        exp_alerts:
          - exp_labels: {job: "selvedge", instance: "b1:9443", severity: "ticket"}
            exp_annotations:
              summary: "the log of b1:9443 has grown by 2GiB since its last snapshot"
              runbook: runbooks/SE0412.md
  - name: SelvedgeOpenFiles
    interval: 15s
    input_series:
      - series: 'selvedge_process_open_files{job="selvedge",instance="b1:9443"}'
        values: 100x4 900x20
      - series: 'selvedge_process_open_files_limit{job="selvedge",instance="b1:9443"}'
        values: 1000x24
    alert_rule_test:
      - {alertname: SelvedgeOpenFiles, eval_time: 1m, exp_alerts: []}
      - alertname: SelvedgeOpenFiles
        eval_time: 3m
        exp_alerts:
          - exp_labels: {job: "selvedge", instance: "b1:9443", severity: "page"}
            exp_annotations:
              summary: "b1:9443 uses 90% of its open-file limit"
              runbook: runbooks/SE0406.md
  - name: SelvedgeCaExpires
    interval: 1m
    input_series:
      - series: 'selvedge_ca_left_seconds{job="selvedge",instance="b1:9443"}'
        values: 4320000x100
    alert_rule_test:
      - {alertname: SelvedgeCaExpires, eval_time: 30m, exp_alerts: []}
      - alertname: SelvedgeCaExpires
        eval_time: 70m
        exp_alerts:
          - exp_labels: {job: "selvedge", severity: "ticket"}
            exp_annotations:
              summary: "the certificate authority expires in 50d 0h 0m 0s"
              runbook: runbooks/SE0426.md
  - name: SelvedgeCertificateEnds
    interval: 1m
    input_series:
      - series: 'selvedge_broker_certificate_left_seconds{job="selvedge",instance="b1:9443"}'
        values: 345600x100
    alert_rule_test:
      - {alertname: SelvedgeCertificateEnds, eval_time: 30m, exp_alerts: []}
      - alertname: SelvedgeCertificateEnds
        eval_time: 70m
        exp_alerts:
          - exp_labels: {job: "selvedge", instance: "b1:9443", severity: "page"}
            exp_annotations:
              summary: "the certificate of b1:9443 expires in 4d 0h 0m 0s and has not been renewed"
              runbook: runbooks/SE0401.md
  - name: SelvedgeWebCertificateEnds
    interval: 1m
    input_series:
      - series: 'selvedge_web_certificate_left_seconds{job="selvedge",instance="b1:9443"}'
        values: 345600x100
    alert_rule_test:
      - {alertname: SelvedgeWebCertificateEnds, eval_time: 30m, exp_alerts: []}
      - alertname: SelvedgeWebCertificateEnds
        eval_time: 70m
        exp_alerts:
          - exp_labels: {job: "selvedge", instance: "b1:9443", severity: "ticket"}
            exp_annotations:
              summary: "the web certificate of b1:9443 expires in 4d 0h 0m 0s"
              runbook: runbooks/SE0402.md
  - name: SelvedgePortalCertificateMissing
    interval: 1m
    input_series:
      - series: 'selvedge_portal_hostnames_without_certificate{job="portal",instance="p1:8092"}'
        values: 2x30
    alert_rule_test:
      - {alertname: SelvedgePortalCertificateMissing, eval_time: 10m, exp_alerts: []}
      - alertname: SelvedgePortalCertificateMissing
        eval_time: 20m
        exp_alerts:
          - exp_labels: {job: "portal", instance: "p1:8092", severity: "page"}
            exp_annotations:
              summary: "portal p1:8092 has no valid certificate for 2 of its host names"
              runbook: runbooks/SE0402.md
  - name: SelvedgePortalCertificateEnds
    interval: 1m
    input_series:
      - series: 'selvedge_portal_certificate_left_seconds{job="portal",instance="p1:8092"}'
        values: 345600x100
    alert_rule_test:
      - {alertname: SelvedgePortalCertificateEnds, eval_time: 30m, exp_alerts: []}
      - alertname: SelvedgePortalCertificateEnds
        eval_time: 70m
        exp_alerts:
          - exp_labels: {job: "portal", instance: "p1:8092", severity: "ticket"}
            exp_annotations:
              summary: "a certificate of portal p1:8092 expires in 4d 0h 0m 0s"
              runbook: runbooks/SE0402.md
  - name: SelvedgeWebCertificateNotLoaded
    interval: 15s
    input_series:
      - series: 'selvedge_web_certificate_loads_total{job="selvedge",instance="b1:9443",source="files",outcome="failed"}'
        values: 0x8 1x20
      - series: 'selvedge_web_certificate_loads_total{job="selvedge",instance="b2:9443",source="issuer",outcome="failed"}'
        values: 0x8 1x20
    alert_rule_test:
      - {alertname: SelvedgeWebCertificateNotLoaded, eval_time: 1m, exp_alerts: []}
      - alertname: SelvedgeWebCertificateNotLoaded
        eval_time: 4m
        exp_alerts:
          - exp_labels: {job: "selvedge", instance: "b1:9443", source: "files", outcome: "failed", severity: "ticket"}
            exp_annotations:
              summary: "b1:9443 cannot load the web certificate files and keeps the old certificate"
              runbook: runbooks/SE0402.md
  - name: SelvedgeAuditJournalFills
    interval: 15s
    input_series:
      - series: 'selvedge_audit_disk_bytes{job="selvedge",instance="b1:9443"}'
        values: 1e9x4 10200547328x40
      - series: 'selvedge_audit_quota_bytes{job="selvedge",instance="b1:9443"}'
        values: 10737418240x45
    alert_rule_test:
      - {alertname: SelvedgeAuditJournalFills, eval_time: 1m, exp_alerts: []}
      - alertname: SelvedgeAuditJournalFills
        eval_time: 9m
        exp_alerts:
          - exp_labels: {job: "selvedge", instance: "b1:9443", severity: "page"}
            exp_annotations:
              summary: "the audit log of b1:9443 is 95% full, and nothing in it may be deleted"
              runbook: runbooks/SE0201.md
  - name: SelvedgeAuditRefused
    interval: 15s
    input_series:
      - series: 'selvedge_audit_refused_total{job="selvedge",instance="b1:9443"}'
        values: 0x8 4x20
    alert_rule_test:
      - {alertname: SelvedgeAuditRefused, eval_time: 1m, exp_alerts: []}
      - alertname: SelvedgeAuditRefused
        eval_time: 4m
        exp_alerts:
          - exp_labels: {job: "selvedge", instance: "b1:9443", severity: "page"}
            exp_annotations:
              summary: "b1:9443 cannot write audit records and refuses the requests they belong to"
              runbook: runbooks/SE0201.md
  - name: SelvedgeAuditStreamBroken
    interval: 15s
    input_series:
      - series: 'selvedge_audit_broken_streams{job="selvedge",instance="b1:9443"}'
        values: 0x4 1x20
    alert_rule_test:
      - {alertname: SelvedgeAuditStreamBroken, eval_time: 1m, exp_alerts: []}
      - alertname: SelvedgeAuditStreamBroken
        eval_time: 2m
        exp_alerts:
          - exp_labels: {job: "selvedge", instance: "b1:9443", severity: "page"}
            exp_annotations:
              summary: "damaged audit streams on b1:9443: 1"
              runbook: runbooks/SE0202.md
  - name: SelvedgeReceiverRejects
    interval: 1m
    input_series:
      - series: 'selvedge_audit_rejected_total{job="selvedge",instance="b1:9443"}'
        values: 0x5 3x20
    alert_rule_test:
      - {alertname: SelvedgeReceiverRejects, eval_time: 4m, exp_alerts: []}
      - alertname: SelvedgeReceiverRejects
        eval_time: 10m
        exp_alerts:
          - exp_labels: {job: "selvedge", instance: "b1:9443", severity: "ticket"}
            exp_annotations:
              summary: "a log receiver rejected audit records of b1:9443"
              runbook: runbooks/SE0203.md
  - name: SelvedgeReceiverBehind
    interval: 15s
    input_series:
      - series: 'selvedge_audit_backlog_records{job="selvedge",instance="b1:9443"}'
        values: 5x4 20000x80
    alert_rule_test:
      - {alertname: SelvedgeReceiverBehind, eval_time: 5m, exp_alerts: []}
      - alertname: SelvedgeReceiverBehind
        eval_time: 15m
        exp_alerts:
          - exp_labels: {job: "selvedge", instance: "b1:9443", severity: "ticket"}
            exp_annotations:
              summary: "a log receiver is 20000 records behind b1:9443"
              runbook: runbooks/SE0419.md
  - name: SelvedgeIdentitiesHeld
    interval: 1m
    input_series:
      - series: 'selvedge_cluster_restored_held{job="selvedge",instance="b1:9443"}'
        values: 0x4 1x400
    alert_rule_test:
      - {alertname: SelvedgeIdentitiesHeld, eval_time: 1h, exp_alerts: []}
      - alertname: SelvedgeIdentitiesHeld
        eval_time: 5h
        exp_alerts:
          - exp_labels: {severity: "ticket"}
            exp_annotations:
              summary: "identities are still quarantined after a restore"
              runbook: runbooks/SE0421.md
  - name: SelvedgeConnectorGroupDown
    interval: 15s
    input_series:
      - series: 'selvedge_unavailable{job="selvedge",instance="b1:9443",kind="connector_group"}'
        values: 0x4 2x20
      - series: 'selvedge_unavailable{job="selvedge",instance="b2:9443",kind="connector_group"}'
        values: 0x4 2x20
    alert_rule_test:
      - {alertname: SelvedgeConnectorGroupDown, eval_time: 2m, exp_alerts: []}
      - alertname: SelvedgeConnectorGroupDown
        eval_time: 3m
        exp_alerts:
          - exp_labels: {job: "selvedge", kind: "connector_group", severity: "page"}
            exp_annotations:
              summary: "connector groups without a connector online: 2"
              runbook: runbooks/SE0425.md
  - name: SelvedgeMachineOffline
    interval: 15s
    input_series:
      - series: 'selvedge_unavailable{job="selvedge",instance="b1:9443",kind="connector"}'
        values: 0x4 2x20
      - series: 'selvedge_unavailable{job="selvedge",instance="b2:9443",kind="connector"}'
        values: 0x4 2x20
    alert_rule_test:
      - {alertname: SelvedgeMachineOffline, eval_time: 2m, exp_alerts: []}
      - alertname: SelvedgeMachineOffline
        eval_time: 3m
        exp_alerts:
          - exp_labels: {job: "selvedge", kind: "connector", severity: "ticket"}
            exp_annotations:
              summary: "connectors offline: 2"
              runbook: runbooks/SE0425.md
  - name: SelvedgeApplicationUnreachable
    interval: 15s
    input_series:
      - series: 'selvedge_unavailable{job="selvedge",instance="b1:9443",kind="application"}'
        values: 0x4 2x20
      - series: 'selvedge_unavailable{job="selvedge",instance="b2:9443",kind="application"}'
        values: 0x4 2x20
    alert_rule_test:
      - {alertname: SelvedgeApplicationUnreachable, eval_time: 2m, exp_alerts: []}
      - alertname: SelvedgeApplicationUnreachable
        eval_time: 3m
        exp_alerts:
          - exp_labels: {job: "selvedge", kind: "application", severity: "ticket"}
            exp_annotations:
              summary: "applications that no connector reaches: 2"
              runbook: runbooks/SE0425.md
  - name: SelvedgeDirectoryRequestsFailed
    interval: 15s
    input_series:
      - series: 'selvedge_directory_failed_requests{job="selvedge",instance="b1:9443",directory="okta"}'
        values: 0x4 2x30
    alert_rule_test:
      - {alertname: SelvedgeDirectoryRequestsFailed, eval_time: 6m, exp_alerts: []}
      - alertname: SelvedgeDirectoryRequestsFailed
        eval_time: 7m
        exp_alerts:
          - exp_labels: {job: "selvedge", directory: "okta", severity: "ticket"}
            exp_annotations:
              summary: "failed SCIM requests of directory okta: 2; leavers may keep their access"
              runbook: runbooks/SE0430.md
  - name: SelvedgeDirectorySilent
    interval: 15s
    input_series:
      - series: 'selvedge_directory_overdue_seconds{job="selvedge",instance="b1:9443",directory="okta"}'
        values: 0x4 1x20
    alert_rule_test:
      - {alertname: SelvedgeDirectorySilent, eval_time: 2m, exp_alerts: []}
      - alertname: SelvedgeDirectorySilent
        eval_time: 3m
        exp_alerts:
          - exp_labels: {job: "selvedge", directory: "okta", severity: "ticket"}
            exp_annotations:
              summary: "directory okta has been silent for longer than its limit"
              runbook: runbooks/SE0430.md
