# judge: audit
about: "Nobody writes the record of a change that a killed broker has not recorded."
faults:
  - fill_disk: follower
    for: 4s
  - kill: brokers
    at: 3s
    for: 3s
