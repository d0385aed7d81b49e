about: Connectors restart and hand their sessions over, during ssh transfers.
ssh: true
disable_users: true
faults:
  - restart: connectors
expect:
  sessions_pause: 2s
  new_sessions_pause: 3s
