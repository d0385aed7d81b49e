about: All brokers lose power at the same moment.
faults:
  - power_off: brokers
    for: 12s
expect:
  sessions_pause: 30s
