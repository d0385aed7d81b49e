about: Two of three regions lose their brokers, and the last broker is killed. Only offline access goes on.
ssh: true
offline_for: 10m
faults:
  - power_off: [iad-1, sin-1]
    for: 55s
  - kill: fra-1
    at: 24s
    for: 2s
expect:
  offline_within: 15s
