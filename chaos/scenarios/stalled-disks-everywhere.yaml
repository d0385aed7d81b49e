about: The disks of all brokers stall for 7 s, as when shared storage fails over.
faults:
  - stall_disk: brokers
    for: 7s
expect:
  sessions_pause: 1s
