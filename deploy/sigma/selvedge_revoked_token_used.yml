title: Selvedge Revoked Token Used
id: b0a86216-1ce9-4880-83b7-e19099d54f92
status: test
description: A request had a genuine administrator's or directory's token that was revoked, replaced or has expired. It may have been stolen.
logsource:
  product: selvedge
  service: audit
detection:
  selection:
    record.kind: admin.change
    record.outcome: unauthenticated
  filter_receiver_test:
    stream: test
  condition: selection and not filter_receiver_test
falsepositives:
  - Automation that still has its previous token
level: high
