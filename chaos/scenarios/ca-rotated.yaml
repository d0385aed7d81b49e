about: The certificate authority and its root are replaced, while the brokers are partitioned and the leader is killed.
faults:
  # The partition comes first, so that the rotation is still waiting for a broker when it heals.
  - cut: follower
    from: brokers
    for: 15s
  - rotate_ca: brokers
    at: 3s
    for: 25s
  - kill: leader
    at: 20s
    for: 10s
expect:
  sessions_pause: 10s
