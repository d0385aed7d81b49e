about: Writes to the leader's disk hang.
faults:
  - stall_disk: leader
    for: 25s
expect:
  sessions_pause: 6s
