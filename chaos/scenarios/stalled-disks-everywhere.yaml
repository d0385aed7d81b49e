about: The disks of all brokers stall for 6 s, as when shared storage fails over.
faults:
  - stall_disk: brokers
    for: 6s
expect:
  sessions_pause: 3s # The sessions that have waited all open at once afterwards.
