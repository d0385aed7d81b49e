about: The only broker is overloaded, and users are disabled meanwhile.
single_broker: true
disable_users: true
faults:
  - overload: brokers
    for: 25s
expect:
  sessions_pause: 2s
