about: Ten faults within a minute, which the seed chooses and which may overlap.
faults:
  - random: 10
    for: 60s
