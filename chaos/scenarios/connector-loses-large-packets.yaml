about: A connector's packets over 1,400 bytes do not reach the brokers.
faults:
  - degrade: connector
    from: brokers
    one_way: true
    mtu: 1400
    for: 28s
expect:
  misrouted: 5
  reused_within: 2m
  other_sessions_pause: 1s
