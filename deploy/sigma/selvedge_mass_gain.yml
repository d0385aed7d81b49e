title: Selvedge Access Gained by Many at Once
id: 0747db97-0c91-4f41-a069-c1a638cdccd2
status: test
description: One change gave at least 50 users or workloads access to the same target.
logsource:
  product: selvedge
  service: audit
detection:
  selection:
    record.kind: access.change
    record.direction: gain
    record.count|gte: 50
  filter_receiver_test:
    stream: test
  condition: selection and not filter_receiver_test
falsepositives:
  - The launch of an application, or a first directory sync
level: medium
