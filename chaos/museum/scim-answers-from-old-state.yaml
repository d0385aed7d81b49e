# judge: reads
about: "A broker answers a SCIM change with a user from before it."
# Only a change that is under way when a block begins shows the bug: later ones wait in vain for a current state.
# The lengths differ, so that the blocks begin at different points between two changes.
faults:
  - { block: brokers, from: follower, for: 13s }
  - { block: brokers, from: follower, for: 13100ms }
  - { block: brokers, from: follower, for: 13200ms }
  - { block: brokers, from: follower, for: 13300ms }
  - { block: brokers, from: follower, for: 13s }
