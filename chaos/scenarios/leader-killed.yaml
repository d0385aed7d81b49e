about: The leader is killed, and started again.
faults:
  - kill: leader
    for: 20s
expect:
  writes_pause: 4s
  other_sessions_pause: 1s
  sessions_pause: 2s
