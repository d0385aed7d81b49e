about: With a single broker, all connectors lose their network for 10 s, during ssh transfers.
single_broker: true
ssh: true
faults:
  - cut: connectors
    for: 10s
expect:
  sessions_pause: 20s
