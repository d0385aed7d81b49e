about: All brokers are killed at once, and started again.
faults:
  - kill: brokers
    for: 20s
expect:
  sessions_pause: 35s
