about: The application behind one connector accepts connections, but does not answer.
http_checks: true
faults:
  - freeze_app: connector
    for: 40s
expect:
  misrouted: 5
  reused_within: 2m
  other_sessions_pause: 1s
