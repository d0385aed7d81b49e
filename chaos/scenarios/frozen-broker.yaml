about: The leader stands still for longer than its lease, and carries on as if nothing had happened.
faults:
  - freeze: leader
    for: 20s
expect:
  writes_pause: 4s
  sessions_pause: 6s
