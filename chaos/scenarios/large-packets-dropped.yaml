about: Packets over 1,200 bytes vanish between the leader and a follower, then between a follower and all brokers.
faults:
  - degrade: leader
    from: follower
    mtu: 1200
    for: 10s
  - apply: 30KB
    at: 1s
  - degrade: follower
    from: brokers
    mtu: 1200
    at: 15s
    for: 25s
  - apply: 30KB
    at: 16s
expect:
  elections: 0
  writes_pause: 4s
  sessions_pause: 1s
