# For `kubectl apply`: EKS clusters created with 1.30 or later have no default storage class.
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata: {name: selvedge-gp3}
# Needs the add-on aws-ebs-csi-driver. In Auto Mode: ebs.csi.eks.amazonaws.com
provisioner: ebs.csi.aws.com
parameters: {type: gp3, encrypted: "true"}
volumeBindingMode: WaitForFirstConsumer
allowVolumeExpansion: true
