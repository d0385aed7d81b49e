# Azure Kubernetes Service. Never run in a real cloud.
storage:
  className: managed-csi-premium
service: &public
  type: LoadBalancer
  annotations:
    # In minutes; the default is 4.
    service.beta.kubernetes.io/azure-load-balancer-tcp-idle-timeout: "30"
brokerServices: *public
