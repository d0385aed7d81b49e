about: All brokers are killed at once, and started again.
faults:
  - kill: brokers
    for: 20s
