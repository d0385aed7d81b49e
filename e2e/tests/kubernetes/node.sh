# One Kubernetes node with its control plane, in the namespaces that scripts/test-kubernetes has created.
# shellcheck shell=bash

NODE_ADDRESS=198.51.100.1
POD_NETWORK=10.244.0.0/24
SERVICE_NETWORK=10.96.0.0/16
VOLUMES=16

# The kubelet writes kernel settings that hold for the whole machine. It gets copies of those, and the real ones are read-only.
# Only those below `net` belong to this run's network namespace.
protect_the_machine() {
  local setting copy
  mount --bind /proc/sys /proc/sys
  mount --bind /proc/sys/net /proc/sys/net
  mount -o remount,bind,ro /proc/sys
  for setting in vm/overcommit_memory=1 kernel/panic=10 kernel/panic_on_oops=1; do
    copy="$(mktemp)"
    echo "${setting#*=}" >"$copy"
    mount --bind "$copy" "/proc/sys/${setting%=*}"
  done
  mount -o remount,bind,ro /sys
  echo "nameserver $NODE_ADDRESS" >resolv.conf
  # The file may be a link into /run, which is empty here.
  [[ -e /etc/resolv.conf ]] || install -D /dev/null "$(realpath -m /etc/resolv.conf)"
  mount --bind resolv.conf /etc/resolv.conf
  mount -t tmpfs state /var/lib
  mount -t tmpfs logs /var/log
  mount --make-rshared /
}

# The default route leads to a bridge without ports: kube-proxy rewrites only packets that have a route.
make_network() {
  hostname node
  ip link add outside type bridge
  ip address add "$NODE_ADDRESS/24" dev outside
  ip link set outside up
  ip route add default dev outside
  echo 1 >/proc/sys/net/ipv4/ip_forward
  mkdir cni
  cat >cni/pods.conflist <<END
{"cniVersion": "0.4.0", "name": "pods", "plugins": [
  {"type": "ptp", "ipam": {"type": "host-local", "subnet": "$POD_NETWORK", "routes": [{"dst": "0.0.0.0/0"}]}}]}
END
}

# daemon PROGRAM ARGUMENT...: ends with the PID namespace.
daemon() { "$@" &>"$WORK/logs/$1.log" & }

start_control_plane() {
  local token
  token="$(openssl rand -hex 16)"
  echo "$token,admin,1,system:masters" >tokens.csv
  cat >admission.yaml <<END
apiVersion: apiserver.config.k8s.io/v1
kind: AdmissionConfiguration
plugins:
  - name: PodSecurity
    configuration:
      apiVersion: pod-security.admission.config.k8s.io/v1
      kind: PodSecurityConfiguration
      defaults: {enforce: restricted}
END
  openssl genrsa -out accounts.key 2048 2>/dev/null
  daemon etcd --data-dir /run/etcd --listen-client-urls http://127.0.0.1:2379 --advertise-client-urls http://127.0.0.1:2379 \
    --listen-peer-urls http://127.0.0.1:2380
  daemon kube-apiserver --etcd-servers http://127.0.0.1:2379 --bind-address $NODE_ADDRESS --advertise-address $NODE_ADDRESS \
    --cert-dir certificates --token-auth-file tokens.csv --authorization-mode RBAC --service-cluster-ip-range $SERVICE_NETWORK \
    --kubelet-preferred-address-types InternalIP --service-account-issuer https://kubernetes.default.svc.cluster.local \
    --service-account-key-file accounts.key --service-account-signing-key-file accounts.key --admission-control-config-file admission.yaml
  eventually BEGIN cat certificates/apiserver.key
  {
    kubectl config set-cluster prod --server "https://$NODE_ADDRESS:6443" --certificate-authority certificates/apiserver.crt --embed-certs
    kubectl config set-credentials admin --token "$token"
    kubectl config set-context prod --cluster prod --user admin
    kubectl config use-context prod
  } >/dev/null
  eventually 'readyz check passed' kubectl get --raw '/readyz?verbose'
  # Users change their own file.
  cp "$KUBECONFIG" kubeconfig
  daemon kube-controller-manager --kubeconfig kubeconfig --leader-elect=false --secure-port 0 --root-ca-file certificates/apiserver.crt \
    --service-account-private-key-file accounts.key --flex-volume-plugin-dir "$PWD/plugins" --pvclaimbinder-sync-period 2s
  daemon kube-scheduler --kubeconfig kubeconfig --leader-elect=false --secure-port 0
}

# The run's control group may have no controllers, so requests and limits of pods are not enforced.
start_containerd() {
  cat >containerd.toml <<END
version = 2
root = "$PWD/containerd"
disabled_plugins = ["io.containerd.internal.v1.opt"]
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "registry.example.com/busybox:1"
disable_cgroup = true
disable_apparmor = true
disable_hugetlb_controller = true
restrict_oom_score_adj = true
cni = { bin_dir = "$TOOLS/containerd/root/usr/lib/cni", conf_dir = "$PWD/cni" }
END
  daemon containerd --config containerd.toml
  eventually Server: ctr version
}

start_kubelet() {
  cat >kubelet.yaml <<END
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
authentication: {anonymous: {enabled: true}, webhook: {enabled: false}}
authorization: {mode: AlwaysAllow}
featureGates: {KubeletInUserNamespace: true}
cgroupsPerQOS: false
enforceNodeAllocatable: []
failSwapOn: false
localStorageCapacityIsolation: false
makeIPTablesUtilChains: false
oomScoreAdj: 0
resolvConf: ""
clusterDNS: [$NODE_ADDRESS]
clusterDomain: cluster.local
evictionHard: {nodefs.available: "0%"}
imageGCHighThresholdPercent: 100
volumePluginDir: $PWD/plugins
containerRuntimeEndpoint: unix:///run/containerd/containerd.sock
END
  daemon kubelet --config kubelet.yaml --kubeconfig kubeconfig --node-ip $NODE_ADDRESS
  # Without `conntrack-max-per-core 0`, it would resize the machine's table.
  daemon kube-proxy --kubeconfig kubeconfig --proxy-mode nftables --cluster-cidr $POD_NETWORK --conntrack-max-per-core 0 --oom-score-adj 0
}

# Serves the cluster's names, and the public ones that `load_balancer` adds.
start_dns() {
  touch public.hosts
  echo '@ 5 IN SOA ns hostmaster 1 60 60 60 5' >empty.zone
  cat >Corefile <<END
cluster.local {
  bind $NODE_ADDRESS
  kubernetes {
    kubeconfig $PWD/kubeconfig prod
  }
}
. {
  bind $NODE_ADDRESS
  hosts $PWD/public.hosts {
    reload 1s
    fallthrough
  }
  file $PWD/empty.zone example.com
}
END
  daemon coredns -conf Corefile
}

# Of type `local`, because the kubelet applies `fsGroup` to those as to a cloud's disks, and not to `hostPath`.
make_volumes() {
  local number
  kubectl apply -f - >/dev/null <<END
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata: {name: local, annotations: {storageclass.kubernetes.io/is-default-class: "true"}}
provisioner: kubernetes.io/no-provisioner
END
  for number in $(seq $VOLUMES); do
    mkdir -p "volumes/volume-$number"
    cat <<END
---
apiVersion: v1
kind: PersistentVolume
metadata: {name: volume-$number}
spec:
  storageClassName: local
  capacity: {storage: 100Gi}
  accessModes: [ReadWriteOnce]
  local: {path: $PWD/volumes/volume-$number}
  nodeAffinity: {required: {nodeSelectorTerms: [{matchExpressions: [{key: kubernetes.io/hostname, operator: Exists}]}]}}
END
  done | kubectl apply -f - >/dev/null
}

# import_image DIRECTORY NAME TAG OPTION...: the options are those of `umoci config`.
import_image() {
  umoci init --layout "$1.oci"
  umoci new --image "$1.oci:$3"
  umoci insert --image "$1.oci:$3" "$1" /
  umoci config --image "$1.oci:$3" --config.user 65532:65532 "${@:4}"
  umoci gc --layout "$1.oci"
  tar -c -C "$1.oci" . | ctr --namespace k8s.io images import --base-name "$2" - >/dev/null
  rm -r "$1" "$1.oci"
}

# Selvedge's is laid out as scripts/dist-package does it, with the libraries that this build needs.
import_images() {
  local library program
  install -D "$TOOLS/busybox/root/bin/busybox" busybox/bin/busybox
  for program in sh sleep cat httpd nc rm tar; do ln -s busybox "busybox/bin/$program"; done
  install -Dm 644 <(echo 'the wiki') busybox/srv/index.html
  import_image busybox registry.example.com/busybox 1 --config.env PATH=/bin --config.cmd sleep --config.cmd 1d

  install -D "$WORK/bin/selvedge" image/usr/bin/selvedge
  install -D {,image}/lib64/ld-linux-x86-64.so.2
  ldd "$WORK/bin/selvedge" | awk '$2 == "=>" { print $3 }' | while read -r library; do install -Dt image/lib "$library"; done
  install -Dm 644 {,image}/etc/ssl/certs/ca-certificates.crt
  echo 'selvedge:x:65532:65532::/var/lib/selvedge:/nonexistent' >image/etc/passwd
  echo 'selvedge:x:65532:' >image/etc/group
  install -d image/etc/selvedge image/var/lib
  install -dm 1777 image/tmp
  install -dm 700 -o 65532 -g 65532 image/var/lib/selvedge
  # A user's image with the program in it.
  cp -al image reports
  install -Dt reports/bin "$TOOLS/busybox/root/bin/busybox"
  install -D <(printf '#!/bin/busybox sh\nexec busybox wget -qO- -Y off http://localhost:5432\n') reports/app/report
  import_image reports registry.example.com/reports latest --config.env PATH=/usr/bin:/bin
  import_image image registry.example.com/selvedge "$VERSION" --config.entrypoint /usr/bin/selvedge --config.workingdir /var/lib/selvedge \
    --config.volume /var/lib/selvedge --config.env PATH=/usr/bin --config.env HOME=/var/lib/selvedge
}

start_node() {
  cd "$WORK/node" || return
  protect_the_machine
  make_network
  start_containerd
  import_images
  start_control_plane
  start_kubelet
  start_dns
  make_volumes
  eventually ' Ready' kubectl get nodes
  eventually 10.96.0.1 getent hosts kubernetes.default.svc.cluster.local
}

# load_balancer NAMESPACE SERVICE NAME...: does what a cloud and external-dns do for a Service of type LoadBalancer.
load_balancer() {
  local hosts="$WORK/node/public.hosts" address
  address="203.0.113.$(($(wc -l <"$hosts") + 1))"
  kubectl --namespace "$1" patch service "$2" --subresource status --type merge \
    --patch "{\"status\": {\"loadBalancer\": {\"ingress\": [{\"ip\": \"$address\"}]}}}" >/dev/null
  echo "$address ${*:3}" >>"$hosts"
}
