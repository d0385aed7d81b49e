# Google Kubernetes Engine. Never run in a real cloud.
storage:
  className: premium-rwo
service: &public
  type: LoadBalancer
  annotations:
    cloud.google.com/l4-rbs: enabled
brokerServices: *public
