about: A follower starts with damage in its audit journal.
faults:
  - corrupt: follower
    file: audit
    for: 5s
expect:
  sessions_pause: 2s
