# Amazon EKS with the AWS Load Balancer Controller. Never run in a real cloud.
service: &service
  # In Auto Mode: eks.amazonaws.com/nlb
  loadBalancerClass: service.k8s.aws/nlb
  annotations: &annotations
    # The default is `internal`.
    service.beta.kubernetes.io/aws-load-balancer-scheme: internet-facing
    service.beta.kubernetes.io/aws-load-balancer-nlb-target-type: ip
    service.beta.kubernetes.io/aws-load-balancer-target-group-attributes: preserve_client_ip.enabled=true
    # Not every zone has a pod of this Service.
    service.beta.kubernetes.io/aws-load-balancer-attributes: load_balancing.cross_zone.enabled=true
# Used with `phones.enabled`.
phones:
  service:
    <<: *service
    annotations:
      <<: *annotations
      # Health checks use TCP.
      service.beta.kubernetes.io/aws-load-balancer-healthcheck-port: "8090"
