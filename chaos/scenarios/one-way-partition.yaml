about: First the other brokers hear nothing from the leader. Then the new leader cannot dial them, while they can dial it.
faults:
  - mute: leader
    from: brokers
    for: 15s
  - block: leader
    from: brokers
    for: 15s
expect:
  sessions_pause: 1s
