title: Selvedge Access Denied
name: selvedge_access_denied
id: 2a3a5bf7-6dc2-4b1b-896c-d41336d42d1d
status: test
description: Policy denied a session.
logsource:
  product: selvedge
  service: audit
detection:
  selection:
    record.kind: session.denied
  filter_outage:
    record.reason:
      - no_quorum
      - unavailable
  filter_receiver_test:
    stream: test
  condition: selection and not filter_outage and not filter_receiver_test
level: informational
---
title: Selvedge Repeated Denials
id: 92c34981-b472-4bf0-8705-fe118df45d2d
status: test
description: One user or workload was denied at least ten times in five minutes, and may be probing for applications.
correlation:
  type: event_count
  rules:
    - selvedge_access_denied
  group-by:
    - record.party.principal
  timespan: 5m
  condition:
    gte: 10
falsepositives:
  - A program that retries after losing its access
level: medium
