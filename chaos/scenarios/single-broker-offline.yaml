about: The only broker is unreachable for 12 s, during ssh transfers.
single_broker: true
ssh: true
disable_users: true
faults:
  - cut: brokers
    from: [connectors, laptops] # The operator can still revoke access.
    for: 12s
expect:
  sessions_pause: 22s
