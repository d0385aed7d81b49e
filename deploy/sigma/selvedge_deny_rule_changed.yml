title: Selvedge Deny Rule Changed or Deleted
id: 46fca5a2-a68c-4548-a018-5559f09fec10
status: test
description: The text of a policy that denies access was changed, or the policy was deleted.
logsource:
  product: selvedge
  service: audit
detection:
  selection:
    record.kind: admin.change
    record.outcome: done
  deny:
    - record.changes.old.cedar|contains: forbid
    - record.changes.removed.cedar|contains: forbid
  filter_receiver_test:
    stream: test
  condition: selection and deny and not filter_receiver_test
falsepositives:
  - A reviewed policy change
level: medium
