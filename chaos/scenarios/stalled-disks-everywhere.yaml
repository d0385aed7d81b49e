about: The disks of all brokers stall for 6 s, as when shared storage fails over.
faults:
  - stall_disk: brokers
    for: 6s
expect:
  sessions_pause: 1s
