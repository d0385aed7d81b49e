# judge: bounds
about: "Heartbeats queue behind appends, and a transfer that is moving counts as silence."
faults:
  - degrade: brokers
    from: brokers
    bandwidth: 1Mbit/s
    round_trip: 160ms
    for: 20s
  - apply: 900KB
    at: 2s
expect:
  writes_pause: 11s
  elections: 0
