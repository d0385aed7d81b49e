about: The only broker's disk stalls for 7 s.
single_broker: true
faults:
  - stall_disk: brokers
    for: 7s
expect:
  sessions_pause: 1s
