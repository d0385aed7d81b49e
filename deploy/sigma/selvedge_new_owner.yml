title: Selvedge Owner Created
id: d9469280-9804-4b50-b516-f413907cfbe8
status: test
description: An account or API token got the role owner, which controls the cluster and its administrators.
logsource:
  product: selvedge
  service: audit
detection:
  selection:
    record.kind: admin.change
    record.outcome: done
  owner:
    - record.changes.new.owner: true
    - record.changes.new.role: owner
  filter_receiver_test:
    stream: test
  condition: selection and owner and not filter_receiver_test
falsepositives:
  - A new cluster, or the planned replacement of a token
level: high
