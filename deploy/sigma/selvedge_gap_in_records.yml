title: Selvedge Gap in Audit Records
id: d837f93f-2bcb-480d-81b9-6cad81f08bac
status: test
description: A broker could not write audit records, or a log receiver will not get some.
logsource:
  product: selvedge
  service: audit
detection:
  selection:
    record.kind:
      - export.gap
      - journal.gap
  filter_receiver_test:
    stream: test
  condition: selection and not filter_receiver_test
falsepositives:
  - A new receiver with a start date, which skips older records
level: high
