about: With a single broker, connectors restart and hand their sessions over, during ssh transfers.
single_broker: true
ssh: true
disable_users: true
faults:
  - restart: connectors
expect:
  sessions_pause: 2s
  new_sessions_pause: 3s
