title: Selvedge Admin Role Granted
id: fa71efad-401e-4b4c-a1d4-0a59cae91bc4
status: test
description: A group or API token got the role admin, or a user joined a group that has it.
logsource:
  product: selvedge
  service: audit
detection:
  selection:
    record.kind: admin.change
    record.outcome: done
    record.changes.new.role: admin
  filter_receiver_test:
    stream: test
  condition: selection and not filter_receiver_test
falsepositives:
  - Onboarding of an administrator
level: medium
