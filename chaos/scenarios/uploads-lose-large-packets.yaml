about: A connector's packets over 1,400 bytes do not reach its applications.
faults:
  - degrade_app: connector
    mtu: 1400
    for: 40s
expect:
  misrouted: 5
  reused_within: 2m
  other_sessions_pause: 1s
