# judge: revocation
about: "A change is reported as enforced before every broker enforces it."
faults:
  - cut: follower
    from: brokers
    for: 8s
