about: The leader's link goes down and up every four seconds.
faults:
  - cut: leader
    every: 4s
    for: 32s
expect:
  sessions_pause: 6s
