# judge: recovery
about: "A command that panics, here a broker's removal, is proposed without a trial."
faults:
  - destroy: follower
    for: 2s
