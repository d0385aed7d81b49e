about: All brokers are lost with their disks while a directory writes, and restored from S3 to the last minute.
faults:
  - restore_from_s3: brokers
    for: 5s
