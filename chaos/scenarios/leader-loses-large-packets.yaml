about: Packets over 1,200 bytes vanish between the leader and all other brokers, while its heartbeats arrive.
faults:
  - degrade: leader
    from: brokers
    mtu: 1200
    for: 30s
  - apply: 30KB
    at: 1s
expect:
  writes_pause: 20s
