# Prometheus alert rules: see how-to/monitor.md. `runbook` is relative to this file.
# promtool checks the rules, and a test checks each metric against a running broker.
groups:
  - name: selvedge-cluster
    rules:
      - alert: SelvedgeBrokerDown
        expr: up{job="selvedge"} == 0
        for: 1m
        labels: {severity: page}
        annotations:
          summary: "broker {{ $labels.instance }} does not respond"
          runbook: runbooks/SE0420.md
      - alert: SelvedgeNoLeader
        expr: max by (job) (selvedge_cluster_leader) == 0
        for: 30s
        labels: {severity: page}
        annotations:
          summary: "no leader: changes are impossible, and leases are expiring"
          runbook: runbooks/SE0414.md
      - alert: SelvedgeNoLease
        expr: selvedge_cluster_lease_left_seconds == 0
        for: 15s
        labels: {severity: page}
        annotations:
          summary: "broker {{ $labels.instance }} has no freshness lease and forwards nothing"
          runbook: runbooks/SE0413.md
      - alert: SelvedgeFlowsHeld
        expr: selvedge_relay_flows_held > 0
        for: 15s
        labels: {severity: page}
        annotations:
          summary: "{{ $value }} flow directions are paused on {{ $labels.instance }}, waiting for the lease"
          runbook: runbooks/SE0413.md
      - alert: SelvedgePeerSilent
        expr: selvedge_cluster_peer_silent_seconds > 10 and on (instance) selvedge_cluster_leader == 1
        for: 30s
        labels: {severity: page}
        annotations:
          summary: "the leader has not heard from node {{ $labels.node }} for {{ $value | humanizeDuration }}"
          runbook: runbooks/SE0408.md
      - alert: SelvedgePeerRefused
        expr: sum by (instance, reason) (increase(selvedge_cluster_peer_refused_total{reason!~"handshake|host"}[10m])) > 0
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} refuses calls from another broker: {{ $labels.reason }}"
          runbook: runbooks/SE0408.md
      - alert: SelvedgePeerLags
        expr: selvedge_cluster_peer_lag_entries > 10000 and on (instance) selvedge_cluster_leader == 1
        for: 2m
        labels: {severity: ticket}
        annotations:
          summary: "node {{ $labels.node }} is {{ $value }} entries behind"
          runbook: runbooks/SE0415.md
      - alert: SelvedgeStateDiffers
        expr: increase(selvedge_cluster_state_differs_total[10m]) > 0
        labels: {severity: page}
        annotations:
          summary: "brokers have different states, detected by {{ $labels.instance }}"
          runbook: runbooks/SE0119.md
      - alert: SelvedgeJournalDiffers
        expr: increase(selvedge_cluster_journal_differs_total[30m]) > 0
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.instance }} received older events that do not match its cluster's"
          runbook: runbooks/SE0119.md
      - alert: SelvedgeEnforcingLate
        expr: selvedge_cluster_enforced_lag_entries > 100
        for: 30s
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.instance }} is {{ $value }} entries behind in enforcing changes"
          runbook: runbooks/SE0417.md
      - alert: SelvedgeUnknownOutcomes
        expr: sum by (instance) (increase(selvedge_cluster_proposals_total{outcome="unknown"}[10m])) > 0
        labels: {severity: ticket}
        annotations:
          summary: "writes through {{ $labels.instance }} had an unknown outcome"
          runbook: runbooks/SE0416.md
      - alert: SelvedgeWritesRefused
        expr: sum by (instance) (rate(selvedge_cluster_proposals_total{outcome="busy"}[2m])) > 0
        for: 2m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} refuses writes because the queue is full"
          runbook: runbooks/SE0418.md
      - alert: SelvedgeOverloaded
        expr: max_over_time(selvedge_overload_level[1m]) >= 2
        for: 3m
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.instance }} is overloaded and sheds requests"
          runbook: runbooks/SE0424.md
      - alert: SelvedgeJobFailing
        expr: increase(selvedge_job_failures_total[10m]) > 0
        labels: {severity: ticket}
        annotations:
          summary: "the job {{ $labels.name }} of {{ $labels.instance }} has failed"
          runbook: runbooks/SE0427.md
      - alert: SelvedgeJobOverdue
        expr: selvedge_overdue_jobs > 0
        for: 1m
        labels: {severity: ticket}
        annotations:
          summary: "a job of {{ $labels.instance }} hangs; `selvedge health` names it"
          runbook: runbooks/SE0427.md
      - alert: SelvedgeClockOff
        expr: abs(selvedge_cluster_time_skew_seconds) > 5
        for: 1m
        labels: {severity: ticket}
        annotations:
          summary: "the clock of {{ $labels.instance }} differs from cluster time by {{ $value }} s"
          runbook: runbooks/SE0403.md

  - name: selvedge-availability
    rules:
      - alert: SelvedgeConnectorGroupDown
        expr: max by (job, kind) (selvedge_unavailable{kind="connector_group"}) > 0
        for: 1m
        labels: {severity: page}
        annotations:
          summary: "connector groups without a connector online: {{ $value }}"
          runbook: runbooks/SE0425.md
      - alert: SelvedgeMachineOffline
        expr: max by (job, kind) (selvedge_unavailable{kind=~"connector|gateway|portal|agent"}) > 0
        for: 1m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.kind }}s offline: {{ $value }}"
          runbook: runbooks/SE0425.md
      - alert: SelvedgeApplicationUnreachable
        expr: max by (job, kind) (selvedge_unavailable{kind="application"}) > 0
        for: 1m
        labels: {severity: ticket}
        annotations:
          summary: "applications that no connector reaches: {{ $value }}"
          runbook: runbooks/SE0425.md

  - name: selvedge-directories
    rules:
      - alert: SelvedgeDirectoryRequestsFailed
        expr: max by (job, directory) (selvedge_directory_failed_requests) > 0
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "failed SCIM requests of directory {{ $labels.directory }}: {{ $value }}; leavers may keep their access"
          runbook: runbooks/SE0430.md
      - alert: SelvedgeDirectorySilent
        expr: min by (job, directory) (selvedge_directory_overdue_seconds) > 0
        for: 1m
        labels: {severity: ticket}
        annotations:
          summary: "directory {{ $labels.directory }} has been silent for longer than its limit"
          runbook: runbooks/SE0430.md

  - name: selvedge-disk
    rules:
      - alert: SelvedgeDiskFills
        expr: selvedge_cluster_disk_used_percent >= 85
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "the data disk of {{ $labels.instance }} is {{ $value }} % full; from 95 % writes may be refused"
          runbook: runbooks/SE0404.md
      - alert: SelvedgeDiskFull
        expr: selvedge_cluster_disk_used_percent >= 93
        for: 1m
        labels: {severity: page}
        annotations:
          summary: "the data disk of {{ $labels.instance }} is {{ $value }} % full; from 95 % writes may be refused"
          runbook: runbooks/SE0404.md
      - alert: SelvedgeDiskSlow
        expr: histogram_quantile(0.99, sum by (instance, le) (rate(selvedge_log_sync_seconds_bucket[5m]))) > 0.1
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "1 % of synced writes on {{ $labels.instance }} take longer than {{ $value | humanizeDuration }}"
          runbook: runbooks/SE0405.md
      - alert: SelvedgeDiskStalls
        expr: selvedge_log_sync_max_seconds > 1
        labels: {severity: page}
        annotations:
          summary: "a synced write on {{ $labels.instance }} took {{ $value | humanizeDuration }}"
          runbook: runbooks/SE0405.md
      - alert: SelvedgeLogNotCut
        expr: selvedge_cluster_log_since_snapshot_bytes > 1e9 and selvedge_cluster_snapshot_age_seconds > 600
        for: 10m
        labels: {severity: ticket}
        annotations:
          summary: "the log of {{ $labels.instance }} has grown by {{ $value | humanize1024 }}B since its last snapshot"
          runbook: runbooks/SE0412.md
      - alert: SelvedgeOpenFiles
        expr: selvedge_process_open_files / selvedge_process_open_files_limit > 0.8
        for: 1m
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.instance }} uses {{ $value | humanizePercentage }} of its open-file limit"
          runbook: runbooks/SE0406.md

  - name: selvedge-certificates
    rules:
      - alert: SelvedgeCaExpires
        expr: min by (job) (selvedge_ca_left_seconds) < 60 * 86400
        for: 1h
        labels: {severity: ticket}
        annotations:
          summary: "the certificate authority expires in {{ $value | humanizeDuration }}"
          runbook: runbooks/SE0426.md
      - alert: SelvedgeCertificateEnds
        expr: selvedge_broker_certificate_left_seconds < 5 * 86400
        for: 1h
        labels: {severity: page}
        annotations:
          summary: "the certificate of {{ $labels.instance }} expires in {{ $value | humanizeDuration }} and has not been renewed"
          runbook: runbooks/SE0401.md
      - alert: SelvedgeWebCertificateEnds
        expr: selvedge_web_certificate_left_seconds < 7 * 86400
        for: 1h
        labels: {severity: ticket}
        annotations:
          summary: "the web certificate of {{ $labels.instance }} expires in {{ $value | humanizeDuration }}"
          runbook: runbooks/SE0402.md
      - alert: SelvedgeWebCertificateNotLoaded
        expr: increase(selvedge_web_certificate_loads_total{source="files", outcome="failed"}[1h]) > 0
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} cannot load the web certificate files and keeps the old certificate"
          runbook: runbooks/SE0402.md

  - name: selvedge-portals
    rules:
      - alert: SelvedgePortalCertificateMissing
        expr: selvedge_portal_hostnames_without_certificate > 0
        for: 15m
        labels: {severity: page}
        annotations:
          summary: "portal {{ $labels.instance }} has no valid certificate for {{ $value }} of its host names"
          runbook: runbooks/SE0402.md
      - alert: SelvedgePortalCertificateEnds
        expr: selvedge_portal_certificate_left_seconds < 7 * 86400
        for: 1h
        labels: {severity: ticket}
        annotations:
          summary: "a certificate of portal {{ $labels.instance }} expires in {{ $value | humanizeDuration }}"
          runbook: runbooks/SE0402.md

  - name: selvedge-restore
    rules:
      - alert: SelvedgeIdentitiesHeld
        expr: max(selvedge_cluster_restored_held) > 0
        for: 4h
        labels: {severity: ticket}
        annotations:
          summary: "identities are still quarantined after a restore"
          runbook: runbooks/SE0421.md

  - name: selvedge-audit
    rules:
      - alert: SelvedgeAuditJournalFills
        expr: selvedge_audit_disk_bytes / selvedge_audit_quota_bytes > 0.92
        for: 5m
        labels: {severity: page}
        annotations:
          summary: "the audit log of {{ $labels.instance }} is {{ $value | humanizePercentage }} full, and nothing in it may be deleted"
          runbook: runbooks/SE0201.md
      - alert: SelvedgeAuditRefused
        expr: increase(selvedge_audit_refused_total[5m]) > 0
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.instance }} cannot write audit records and refuses the requests they belong to"
          runbook: runbooks/SE0201.md
      - alert: SelvedgeAuditStreamBroken
        expr: selvedge_audit_broken_streams > 0
        labels: {severity: page}
        annotations:
          summary: "damaged audit streams on {{ $labels.instance }}: {{ $value }}"
          runbook: runbooks/SE0202.md
      - alert: SelvedgeReceiverRejects
        expr: increase(selvedge_audit_rejected_total[1h]) > 0
        labels: {severity: ticket}
        annotations:
          summary: "a log receiver rejected audit records of {{ $labels.instance }}"
          runbook: runbooks/SE0203.md
      - alert: SelvedgeReceiverBehind
        expr: selvedge_audit_backlog_records > 10000
        for: 10m
        labels: {severity: ticket}
        annotations:
          summary: "a log receiver is {{ $value }} records behind {{ $labels.instance }}"
          runbook: runbooks/SE0419.md
