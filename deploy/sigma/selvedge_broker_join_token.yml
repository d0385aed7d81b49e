title: Selvedge Broker Join Token Created
id: 97ff8e8b-36b6-4560-9a0a-27c8022b5d79
status: test
description: A join token lets a machine become a broker, with a copy of the cluster's state.
logsource:
  product: selvedge
  service: audit
detection:
  selection:
    record.kind: admin.change
    record.outcome: done
    record.action: key.create
    record.changes.new.kind: broker
  filter_receiver_test:
    stream: test
  condition: selection and not filter_receiver_test
falsepositives:
  - A planned new or replacement broker
level: high
