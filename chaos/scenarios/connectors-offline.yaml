about: All connectors lose their network for 10 s, during ssh transfers.
ssh: true
disable_users: true
faults:
  - cut: connectors
    for: 10s
expect:
  sessions_pause: 20s
