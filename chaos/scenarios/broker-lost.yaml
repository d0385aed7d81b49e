about: The leader is lost with its disk, and replaced.
faults:
  - destroy: leader
    for: 10s
expect:
  writes_pause: 4s
  sessions_pause: 2s
