about: Every laptop gets another address, as on another Wi-Fi.
faults:
  - move: laptops
    for: 15s
expect:
  sessions_pause: 2s
