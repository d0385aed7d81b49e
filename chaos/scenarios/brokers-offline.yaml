about: No client or connector reaches a broker for 12 s, during ssh transfers.
ssh: true
faults:
  - cut: brokers
    from: [connectors, laptops] # The operator can still revoke access.
    for: 12s
expect:
  sessions_pause: 22s
