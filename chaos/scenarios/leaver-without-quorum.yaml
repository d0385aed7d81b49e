about: Two regions lose their brokers, and a directory that never retries deactivates users with open ssh sessions.
ssh: true
offline_for: 10m
disable_users: true
deactivate_once_at: 15s
faults:
  - power_off: [iad-1, sin-1]
    for: 50s
  - kill: fra-1 # No other broker knows of the deactivations yet.
    at: 24s
    for: 2s
  - restart: brokers
    at: 65s
expect:
  offline_within: 15s
