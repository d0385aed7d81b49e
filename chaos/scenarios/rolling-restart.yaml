about: Brokers are drained and restarted one after the other, as in an upgrade.
faults:
  - restart: brokers
expect:
  sessions_pause: 1s
