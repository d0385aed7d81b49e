about: A connector with open sessions freezes.
faults:
  - freeze: connector
    for: 20s
expect:
  sessions_pause: 30s
  new_sessions_pause: 3s
  other_sessions_pause: 1s
