# judge: revocation
about: "A broker keeps its lease without a quorum."
faults:
  - cut: leader
    from: brokers
    for: 18s
