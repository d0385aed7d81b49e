# judge: audit
about: "A receiver's cursor moves before it has the records."
faults:
  - power_off: receiver
    for: 6s
