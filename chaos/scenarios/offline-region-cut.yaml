about: A region with offline access is cut off, while users are revoked in the others.
offline_for: 10m
faults:
  - cut: frankfurt
    for: 25s
