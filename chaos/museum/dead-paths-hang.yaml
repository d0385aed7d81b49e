# judge: hangs
about: "A broker waits for ever for a connector that hangs."
faults:
  - freeze: connector
    for: 14s
