title: Selvedge Log Receiver Changed
id: c1abcc7d-c080-4d15-ae13-3eefdd8f987f
status: test
description: A destination of the audit log was created, changed or deleted, which can hide or leak records.
logsource:
  product: selvedge
  service: audit
detection:
  selection:
    record.kind: admin.change
    record.outcome: done
    record.changes.kind: Receiver
  filter_receiver_test:
    stream: test
  condition: selection and not filter_receiver_test
falsepositives:
  - Maintenance of the SIEM
level: medium
