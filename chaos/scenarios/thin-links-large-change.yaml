about: A change of 900 KB must reach the followers at 1 Mbit/s with a round trip of 160 ms.
faults:
  - degrade: brokers
    from: brokers
    bandwidth: 1Mbit/s
    round_trip: 160ms
    for: 20s
  - apply: 900KB
    at: 2s
expect:
  writes_pause: 11s # 1.5 times what the bytes need.
  elections: 0
  sessions_pause: 1s
