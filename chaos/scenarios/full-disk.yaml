about: The leader's disk is full to the last byte.
faults:
  - fill_disk: leader
    for: 20s
expect:
  sessions_pause: 1s
