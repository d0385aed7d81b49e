about: The leader's region, with its connectors and users, loses its link to the world.
faults:
  - cut: leader-region
    for: 20s
expect:
  writes_pause: 4s
