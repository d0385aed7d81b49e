about: A follower falls 3 MB behind, and catches up at 1 Mbit/s with a round trip of 300 ms.
faults:
  - degrade: follower
    from: brokers
    bandwidth: 1Mbit/s
    round_trip: 300ms
    for: 45s
  - apply: 3MB
    at: 1s
expect:
  lag: 36s # 1.5 times what the bytes need.
  elections: 0
  sessions_pause: 1s
