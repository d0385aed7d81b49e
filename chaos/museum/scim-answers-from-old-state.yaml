# judge: reads
about: "A broker answers a SCIM change with a user from before it."
faults:
  - block: brokers
    from: follower
    for: 15s
