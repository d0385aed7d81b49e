# judge: hangs
about: "A broker waits for ever for a connector whose process has died."
faults:
  - kill: connector
    for: 14s
