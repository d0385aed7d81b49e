about: Each sync of the leader's disk takes 400 ms.
faults:
  - slow_disk: leader
    sync: 400ms
    for: 25s
expect:
  avoided_within: 15s
  writes_pause: 4s
  new_sessions_pause: 2s
  sessions_pause: 1s
