# The machines of a run. `selvedge chaos run --config DIR` reads this file from DIR.
brokers: # The first one leads at the start. Add `learner: true` for one without a vote.
  - {name: fra-1, region: frankfurt}
  - {name: iad-1, region: virginia}
  - {name: sin-1, region: singapore}
connectors:
  - {name: fra-c1, region: frankfurt, group: frankfurt}
  - {name: fra-c2, region: frankfurt, group: frankfurt}
  - {name: iad-c1, region: virginia, group: virginia}
laptops:
  - {name: fra-laptop, region: frankfurt}
  - {name: iad-laptop, region: virginia}
  - {name: sin-laptop, region: singapore}
round_trips:
  - {between: [frankfurt, virginia], takes: 90ms}
  - {between: [frankfurt, singapore], takes: 160ms}
  - {between: [virginia, singapore], takes: 220ms}

# The files for `selvedge apply`, relative to this one. They must let members of `groups` reach `applications`.
policy: policy
groups: [sales]
applications: [crm.internal:8080, wiki.internal:8080]
