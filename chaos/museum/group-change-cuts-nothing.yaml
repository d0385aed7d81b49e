# judge: revocation
about: "Joining a group that is denied does not cut sessions."
faults:
  - kill: receiver
    for: 2s
