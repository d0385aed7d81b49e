# judge: health
about: "`health` says nothing about a full disk."
faults:
  - fill_disk: follower
    for: 20s
