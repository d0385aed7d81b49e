about: A follower starts with damage in its Raft log, and is replaced if it refuses to.
faults:
  - corrupt: follower
    file: log
    for: 5s
expect:
  sessions_pause: 2s
