title: Selvedge Cluster Keys Changed
id: 9c93a252-0f60-4b94-be6b-cccc7b4348f8
status: test
description: The recovery key that decrypts backups was set, or the certificate authority is being replaced.
logsource:
  product: selvedge
  service: audit
detection:
  selection:
    record.kind: admin.change
    record.outcome: done
    record.action:
      - backup.key
      - ca.rotate
      - ca.emergency
  filter_receiver_test:
    stream: test
  condition: selection and not filter_receiver_test
falsepositives:
  - A planned rotation
level: high
