about: Brokers and connectors of an earlier build are upgraded one after the other. Needs --released.
released: [brokers, connectors]
faults:
  - upgrade: brokers
  - upgrade: connectors
