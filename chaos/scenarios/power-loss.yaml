about: "The leader's machine loses power: it resets no connection, and forgets what it had not synced."
faults:
  - power_off: leader
    for: 20s
expect:
  writes_pause: 4s
  sessions_pause: 6s
