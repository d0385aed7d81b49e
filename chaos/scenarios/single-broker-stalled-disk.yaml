about: The only broker's disk stalls for 6 s.
single_broker: true
faults:
  - stall_disk: brokers
    for: 6s
expect:
  sessions_pause: 1s
