# judge: recovery
about: "A command that panics, here a drain, is proposed without a trial."
faults:
  - restart: follower
