# Google Kubernetes Engine. Never run in a real cloud.
service: &service
  annotations:
    cloud.google.com/l4-rbs: enabled
# Used with `phones.enabled`.
phones:
  service: *service
