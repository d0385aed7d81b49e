about: The leader is asked for more new sessions than its CPU can open.
faults:
  - overload: leader
    for: 25s
expect:
  writes_pause: 4s
  sessions_pause: 2s
