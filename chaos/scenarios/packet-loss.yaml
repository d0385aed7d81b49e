about: The links between brokers lose a fifth of their packets, and then all links a twentieth.
faults:
  - degrade: brokers
    from: brokers
    loss: 20%
    for: 15s
  - degrade: brokers
    loss: 5%
    delay: 30ms
    for: 15s
expect:
  sessions_pause: 6s
