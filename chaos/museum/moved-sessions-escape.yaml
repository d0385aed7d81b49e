# judge: revocation
about: "A change does not reach sessions that have moved."
faults:
  - move: laptops
    for: 8s
