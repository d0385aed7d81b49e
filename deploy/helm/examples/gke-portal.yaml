# Google Kubernetes Engine. Never run in a real cloud.
service:
  annotations:
    cloud.google.com/l4-rbs: enabled
