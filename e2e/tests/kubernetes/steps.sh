# Follows the how-to pages about Kubernetes. scripts/test-kubernetes starts it in namespaces of its own.
# shellcheck shell=bash source-path=SCRIPTDIR
# shellcheck disable=SC2317 # `step` and `eventually` call functions by name
. "$ROOT/e2e/tests/packages/common.sh"
. "$ROOT/e2e/tests/kubernetes/node.sh"
for name in kubernetes/root/bin containerd/root/usr/bin coredns etcd helm jq pebble umoci; do PATH="$TOOLS/$name:$PATH"; done
unset "${!SELVEDGE_@}" "${!XDG_@}" "${!HELM_@}"
export PATH="$WORK/bin:$PATH" HOME="$WORK/user" TMPDIR="$WORK/node" KUBECONFIG="$WORK/user/kubeconfig"
VERSION="$(selvedge --version | awk '{ print $2 }')"
PAGES=("$ROOT"/docs/how-to/{run-on-kubernetes,publish-kubernetes-services,reach-the-kubernetes-api,join-from-kubernetes}.md)
WIKI=wiki.docs.prod.k8s.example.com

# block LANGUAGE TEXT: the one block of the pages that contains the text.
block() {
  awk -v start='```'"$1" -v text="$2" '
    $0 == "```" { if (inside && index(lines, text)) { printf "%s", lines; found++ } inside = 0 }
    inside { lines = lines $0 "\n" }
    $0 == start { inside = 1; lines = "" }
    END { exit found != 1 }' "${PAGES[@]}" || fail "the pages do not have exactly one block with \`$2\`"
}
save() { block yaml "# $1" >"$1"; }
save_with_pin() { save "$1" && sed -i "s/PIN/$(status .pin)/" "$1"; }
follow() { block sh "$1" >block.sh && timeout 300 bash -euxo pipefail block.sh; }

status() { selvedge cluster status --json | jq -r "$1"; }
members() { status '[.brokers[] | select(.removed | not) | "\(.name):\(.raft)"] | "[\(sort | join(" "))]"'; }
FRANKFURT='frankfurt-0:voter frankfurt-1:voter frankfurt-2:voter'
node_of() { status ".brokers[] | select(.name == \"$1\" and (.removed | not)) | .node"; }
roll_out() { kubectl --namespace "$1" rollout status --timeout 240s "$2"; }
events() { kubectl --namespace docs get events --field-selector "involvedObject.name=$1"; }
restarts() { kubectl --namespace "$1" get pods --output json | jq '[.items[].status.containerStatuses[].restartCount] | "\(add) restarts"'; }
segment() { selvedge get segments -o yaml >segments.yaml && if grep -q "$1" segments.yaml; then echo '[exists]'; else echo '[absent]'; fi; }
wiki_as() { printf 'GET / HTTP/1.0\r\n\r\n' | timeout 20 selvedge client nc --state "$1" "$WIKI" 80; }
pod_ids() { kubectl --namespace selvedge get pods --selector app.kubernetes.io/component=broker --output json | jq -r '.items[].metadata.uid'; }
new_pods() { echo "$(pod_ids | grep -cvxFf old.pods) new"; }
certificate() {
  openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 90 -subj "/CN=$1.example.com" \
    -addext "subjectAltName=DNS:$1.example.com,DNS:*.$1.example.com" -keyout "$1.key" -out "$1.crt" "${@:2}" 2>/dev/null
}

# One session of Ann's to an application that echoes. It is never opened again, so each echo proves that it has lasted.
open_session() {
  rm -f session.*
  touch session.in
  tail -f session.in | { selvedge client nc --state ann "$WIKI" 7 || echo "session ended"; } >session.out 2>&1 &
  echoes first
}
echoes() { echo "$1" >>session.in && eventually "$1" cat session.out; }

the_node_enforces_restricted() {
  start_node
  cd "$WORK/user"
  helm package "$ROOT"/deploy/helm/selvedge-* --version "$VERSION" --app-version "$VERSION"
  eventually default kubectl get serviceaccounts
  expect 'violates PodSecurity' kubectl run root --image registry.example.com/busybox:1
}

helm_install_gives_three_brokers() {
  certificate access
  save brokers.yaml
  follow 'helm install selvedge '
  load_balancer selvedge selvedge access.example.com
  for n in 0 1 2; do load_balancer selvedge "selvedge-$n" "fra-$n.example.com"; done
  eventually ' 200' curl -sS --max-time 3 --cacert access.crt -o /dev/null -w ' %{http_code}' https://access.example.com/download
  follow 'selvedge context create'
  expect 'PRIVATE KEY' cat root.key
  expect selvedge-recovery-key cat recovery.key
  eventually "[$FRANKFURT]" members
  expect '"0 restarts"' restarts selvedge
  for n in 0 1 2; do kubectl --namespace selvedge logs "selvedge-$n" --all-containers; done >brokers.log
  if grep -q svt_ brokers.log; then fail "the owner's token is in a pod's log"; fi
}

connectors_join_with_their_service_account() {
  selvedge user create ann --group developers --group operators
  selvedge user create bob --group sales
  follow 'jwks >policy'
  save policy/prod.yaml
  save_with_pin connectors.yaml
  # Prometheus runs on the node, whose address towards pods is in their network.
  echo "monitoring: {from: [$POD_NETWORK]}" >>connectors.yaml
  echo 'config: {domains: {corp.internal: docs.svc.cluster.local}}' >>connectors.yaml
  follow 'helm install selvedge-connector'
  for pod in $(kubectl --namespace selvedge-connector get pods --selector app.kubernetes.io/component=connector --output name); do
    expect "${pod#pod/}" selvedge connector list
  done
}

an_annotated_service_is_reachable_for_permitted_users_only() {
  kubectl create namespace docs
  eventually default kubectl --namespace docs get serviceaccounts
  kubectl --namespace docs apply -f "$ROOT/e2e/tests/kubernetes/wiki.yaml"
  for user in ann bob; do
    selvedge code create --user "$user" | sed -n 's/^secret *//p' |
      selvedge client enrol --web access.example.com:443 --code - --name "$user" --state "$user"
  done
  eventually 'the wiki' curl -sS --max-time 3 wiki.docs.svc.cluster.local
  expect 'no such name' wiki_as ann
  follow 'annotate service wiki'
  eventually 'the wiki' wiki_as ann
  expect 'no such name' wiki_as bob
  eventually ' Published' events wiki
}

an_external_name_gets_a_warning_and_no_segment() {
  kubectl --namespace docs create service externalname outside --external-name wiki.docs.svc.cluster.local --tcp 80
  kubectl --namespace docs annotate service outside selvedge/publish=true
  eventually 'Warning   NotPublished' events outside
  expect '[absent]' segment outside.docs
}

prune_leaves_the_published_segment_alone() {
  # With the controller stopped, so that it cannot put the segment back.
  kubectl --namespace selvedge-connector scale deployment/selvedge-connector-controller --replicas 0
  kubectl --namespace selvedge-connector wait --for delete pods --selector app.kubernetes.io/component=controller
  selvedge apply -f - <<<'{kind: Zone, name: unwanted.example.com}'
  selvedge apply -f policy/ --prune --confirm-deletes --wait enforced >pruned.log
  expect unwanted.example.com cat pruned.log
  expect 'the wiki' wiki_as ann
  kubectl --namespace selvedge-connector scale deployment/selvedge-connector-controller --replicas 1
  roll_out selvedge-connector deployment/selvedge-connector-controller
}

the_service_disappears_with_its_annotation() {
  open_session
  kubectl --namespace docs annotate service wiki selvedge/ports=http
  eventually 'session ended' cat session.out
  expect 'the wiki' wiki_as ann
  kubectl --namespace docs annotate service wiki selvedge/publish- selvedge/ports-
  eventually 'no such name' wiki_as ann
  expect '[absent]' segment "$WIKI"
  follow 'annotate service wiki'
  eventually 'the wiki' wiki_as ann
  expect '[exists]' segment "$WIKI"
}

kubectl_reaches_the_api_server_through_selvedge() {
  save policy/kubernetes-api.yaml
  selvedge apply -f policy/
  cp kubeconfig laptop.kubeconfig
  export KUBECONFIG="$PWD/laptop.kubeconfig"
  follow --tls-server-name
  expect 'no such host' kubectl get namespaces
  follow --proxy-url
  selvedge client proxy --state ann &
  eventually selvedge-connector kubectl get namespaces
  expect 'the wiki' kubectl --namespace docs exec wiki --container http -- cat /srv/index.html
  kubectl --namespace docs port-forward pod/wiki 8080 &
  eventually 'the wiki' curl -sS --max-time 3 127.0.0.1:8080
  kill %1 %2
}

helm_upgrade_rolls_the_brokers_while_a_session_continues() {
  open_session
  pod_ids >old.pods
  echo 'config: {limits: {sessions: 40000}}' >>brokers.yaml
  follow 'helm upgrade selvedge '
  expect '3 new' new_pods
  echoes 'after the upgrade'
  expect broker_draining selvedge audit query --user ann --json
  expect "[$FRANKFURT]" members
  expect '"0 restarts"' restarts selvedge
}

break_the_first_broker() {
  kubectl --namespace selvedge set image pod/selvedge-0 broker=registry.example.com/busybox:1
  kubectl --namespace selvedge wait pod/selvedge-0 --for condition=Ready=false --timeout 90s
}

an_upgrade_stops_no_broker_while_another_is_down() {
  generation() { kubectl --namespace selvedge get statefulset selvedge --output 'jsonpath=[{.metadata.generation}]'; }
  local before
  before="$(generation)"
  break_the_first_broker
  pod_ids >old.pods
  sed -i 's/sessions: 40000/sessions: 41000/' brokers.yaml
  expect 'not ready: selvedge-0' helm upgrade selvedge ./selvedge-broker-*.tgz --namespace selvedge -f brokers.yaml
  expect "$before" generation
  selvedge user create carol
  kubectl --namespace selvedge delete job selvedge-check --cascade=foreground
  follow OnDelete
  roll_out selvedge statefulset/selvedge
  expect '3 new' new_pods
  echoes 'after the repair'
}

a_rollout_without_helm_keeps_the_quorum_while_a_broker_is_down() {
  break_the_first_broker
  pod_ids >old.pods
  kubectl --namespace selvedge rollout restart statefulset/selvedge
  eventually Terminating kubectl --namespace selvedge get pod selvedge-2
  # Longer than a pod otherwise has to stop.
  expect 'timed out' kubectl --namespace selvedge wait pod/selvedge-2 --for delete --timeout 45s
  expect '0 new' new_pods
  selvedge user create dave
  kubectl --namespace selvedge delete pod selvedge-0
  roll_out selvedge statefulset/selvedge
  expect '3 new' new_pods
  echoes 'after the restart'
}

the_disruption_budget_protects_the_quorum() {
  evict() {
    kubectl create --raw "/api/v1/namespaces/selvedge/pods/$1/eviction" -f - \
      <<<"{\"apiVersion\": \"policy/v1\", \"kind\": \"Eviction\", \"metadata\": {\"name\": \"$1\"}}"
  }
  pod_ids >old.pods
  eventually Success evict selvedge-1
  expect 'disruption budget' evict selvedge-2
  eventually '1 new' new_pods
  roll_out selvedge statefulset/selvedge
  echoes 'after the eviction'
}

a_broker_whose_volume_was_deleted_comes_back() {
  local pin old
  open_session
  pin="$(status .pin)" old="$(node_of frankfurt-0)"
  follow persistentvolumeclaim/data-selvedge-0
  eventually 'new node' status ".brokers[] | select(.name == \"frankfurt-0\" and .node != \"$old\") | \"new node\""
  roll_out selvedge statefulset/selvedge
  eventually "[$FRANKFURT]" members
  # Pod 0 is the one that could create a second cluster.
  [[ $(SELVEDGE_ENDPOINT=https://fra-0.example.com status .pin) == "$pin" ]]
  echoes 'after the replacement'
}

all_brokers_restart_at_once_even_if_the_kubelet_opens_their_keys_to_the_group() {
  local volume
  # The kubelet changes every file's mode if the root's does not match, as after a volume was restored.
  volume="$(kubectl --namespace selvedge get persistentvolumeclaim data-selvedge-2 --output 'jsonpath={.spec.volumeName}')"
  chmod g-s "$WORK/node/volumes/$volume"
  pod_ids >old.pods
  kubectl --namespace selvedge delete pods --all
  eventually '3 new' new_pods
  roll_out selvedge statefulset/selvedge
  expect 600 stat --format %a "$WORK/node/volumes/$volume/data/node/identity.pem"
  eventually 'the wiki' wiki_as ann
}

the_doctor_finds_no_error_in_a_pod() {
  # Exit code 1 is for warnings, such as all voters being in one region.
  kubectl --namespace selvedge exec selvedge-1 --container broker -- selvedge cluster doctor --json >doctor.json || true
  jq --exit-status '., (.running != null and .errors == 0)' doctor.json
}

a_backup_leaves_the_pod() {
  follow 'snapshot save'
  mkdir backup
  tar -xf backup.tar -C backup
  expect "$(status .cluster_id)" selvedge cluster snapshot inspect backup/*.snapshot
}

a_portal_joins_and_presents_the_service() {
  certificate apps
  save policy/portal.yaml
  cp "$ROOT/e2e/tests/kubernetes/web-application.yaml" policy/
  save_with_pin portals.yaml
  echo "monitoring: {from: [$POD_NETWORK]}" >>portals.yaml
  follow 'helm install selvedge-portal'
  load_balancer selvedge-portal selvedge-portal apps.example.com wiki.apps.example.com
  roll_out selvedge-portal deployment/selvedge-portal
  eventually 'the wiki' curl -sS --max-time 5 --cacert apps.crt https://wiki.apps.example.com/index.html
}

portal_pods_order_each_certificate_once_and_are_not_ready_without() {
  portals() { kubectl --namespace selvedge-portal "$@"; }
  upgrade() { helm upgrade selvedge-portal ./selvedge-portal-*.tgz --namespace selvedge-portal -f portals.yaml -f acme.yaml --set "replicas=$1"; }
  stop_all() { upgrade 0 && eventually 'No resources' portals get pods; }
  addresses() { portals get pods --output 'jsonpath={.items[*].status.podIP}'; }
  every_pod_serves() {
    roll_out selvedge-portal deployment/selvedge-portal
    for address in $(addresses); do
      eventually 'the wiki' curl -sS --max-time 5 --cacert issuer.crt --connect-to "::$address:8443" https://wiki.apps.example.com/index.html
    done
  }
  certificate ca -addext basicConstraints=CA:FALSE
  echo "$NODE_ADDRESS ca.example.com" >>"$WORK/node/public.hosts"
  portals create configmap ca --from-file ca.crt
  cat >acme.yaml <<END
tlsSecrets: []
config: {acme: {agree_to_terms: true, directory: "https://ca.example.com:14000/dir", ca: /ca/ca.crt}}
extraVolumes: [{name: ca, configMap: {name: ca}}]
extraVolumeMounts: [{name: ca, mountPath: /ca}]
END
  stop_all
  upgrade 1
  eventually 'cannot obtain a certificate' portals logs deployment/selvedge-portal
  eventually 'not ready' curl -sS --max-time 3 "http://$(addresses):8090/readyz"
  expect 0/1 portals get pods

  jq --null-input --arg at "$NODE_ADDRESS" '{pebble: {listenAddress: "\($at):14000", managementListenAddress: "\($at):15000",
    certificate: "ca.crt", privateKey: "ca.key", tlsPort: 443, httpPort: 80, retryAfter: {authz: 1, order: 1},
    profiles: {default: {validityPeriod: 7776000}}}}' >pebble.json
  PEBBLE_VA_NOSLEEP=1 PEBBLE_WFE_NONCEREJECT=0 daemon pebble -config pebble.json -dnsserver "$NODE_ADDRESS:53"
  eventually 200 curl -sS --cacert ca.crt -o issuer.crt -w '%{http_code}' https://ca.example.com:15000/roots/0
  upgrade 2
  every_pod_serves
  stop_all
  upgrade 3
  every_pod_serves
  expect '[2]' echo "[$(grep -c 'Issued certificate' "$WORK/logs/pebble.log")]"
  expect Forbidden portals get secret apps-tls --as system:serviceaccount:selvedge-portal:selvedge-portal
  upgrade 1
}

a_second_release_joins_the_first() {
  kubectl config set-context virginia --cluster prod --user admin
  save virginia.yaml
  follow virginia.yaml
  for n in 0 1; do load_balancer selvedge-virginia "selvedge-$n" "iad-$n.example.com"; done
  roll_out selvedge-virginia statefulset/selvedge
  eventually "[$FRANKFURT virginia-0:learner virginia-1:learner]" members
  open_session
  for n in 0 1 2; do selvedge cluster drain "frankfurt-$n" --deadline 60s; done
  echoes 'through the second release'
  for n in 0 1 2; do selvedge cluster drain "frankfurt-$n" --undo; done
}

a_broker_is_removed_before_its_pod() {
  selvedge cluster remove virginia-1
  helm --kube-context virginia upgrade selvedge ./selvedge-broker-*.tgz --namespace selvedge-virginia -f virginia.yaml --set replicas=1
  kubectl --namespace selvedge-virginia wait --for delete pod/selvedge-1 --timeout 60s
  roll_out selvedge-virginia statefulset/selvedge
  expect "[$FRANKFURT virginia-0:learner]" members
}

a_pod_runs_a_command_with_access() {
  follow prod-keys.json
  block yaml 'workload: reports' >reports.yaml
  printf '%s\n' --- '{kind: Zone, name: corp.internal}' --- \
    '{kind: Segment, name: orders-db, hosts: [db.corp.internal], tcp: ["5432"], connector_groups: [prod]}' >>reports.yaml
  selvedge apply -f reports.yaml
  kubectl create namespace finance
  for account in reports other; do
    kubectl --namespace finance create serviceaccount "$account"
    block yaml 'kind: Pod' | kubectl create --dry-run=client --output json -f - | jq --arg account "$account" --arg pin "$(status .pin)" '
      .metadata.name = $account | .spec += {serviceAccountName: $account, restartPolicy: "Never"}
      | .spec.containers[0] += {imagePullPolicy: "Never", env: [{name: "SELVEDGE_PIN", value: $pin}]}' | kubectl create -f -
  done
  eventually 'the wiki' kubectl --namespace finance logs reports
  eventually Completed kubectl --namespace finance get pod reports
  eventually Error kubectl --namespace finance get pod other
  expect service_account kubectl --namespace finance logs other
}

prometheus_has_data_for_every_panel() {
  # Some metrics appear only once a session has moved, or was cut.
  for n in 0 1 2; do
    selvedge cluster drain "frankfurt-$n" --deadline 60s
    selvedge cluster drain "frankfurt-$n" --undo
  done
  selvedge session close --user ann
  "$TOOLS/pyyaml/run" -B "$ROOT/e2e/tests/kubernetes/monitoring.py"
}

restarted_connectors_leave_nothing_behind() {
  connector_names() { selvedge connector list --json | jq -r '.connectors[].name'; }
  connector_names >old.names
  kubectl --namespace selvedge-connector rollout restart deployment/selvedge-connector
  roll_out selvedge-connector deployment/selvedge-connector
  connectors() { connector_names >names && echo "[$(wc -l <names) listed, $(grep -cxFf old.names names) old]"; }
  eventually '[2 listed, 0 old]' connectors
  eventually 'the wiki' wiki_as ann
}

a_controller_for_one_namespace_publishes_only_there() {
  kubectl --namespace finance create service clusterip ledger --tcp 80
  kubectl --namespace finance annotate service ledger selvedge/publish=true
  eventually '[exists]' segment ledger.finance
  helm upgrade selvedge-connector ./selvedge-connector-*.tgz --namespace selvedge-connector -f connectors.yaml --set 'publish.namespaces={docs}' --wait
  eventually '[absent]' segment ledger.finance
  expect Forbidden kubectl --namespace finance get services --as system:serviceaccount:selvedge-connector:selvedge-connector
  kubectl --namespace docs annotate service db selvedge/publish=true
  eventually ' Published' events db
}

deleting_the_join_rule_cuts_sessions() {
  open_session
  selvedge delete WebApplication wiki
  selvedge delete Policy open-wiki
  echoes 'still open'
  selvedge delete JoinRule prod-connectors
  eventually 'session ended' cat session.out
  expect 'no such name' wiki_as ann
}

a_release_with_only_the_required_values_survives_a_reinstallation() {
  local pin
  # The other pods have requested most of a node with two cores.
  install() {
    helm install small ./selvedge-broker-*.tgz --namespace small --create-namespace --wait --timeout 3m --set resources=null \
      --set "image.repository=registry.example.com/selvedge,region=frankfurt,cluster.trustDomain=example.com,replicas=$1"
  }
  secret() { kubectl --namespace small get secret small-cluster --output "jsonpath={.data.$1}" | base64 -d; }
  install 1
  pin="$(secret pin)"
  helm uninstall small --namespace small
  kubectl --namespace small wait --for delete pod/small-0 --timeout 60s
  install 2
  # As the chart's notes say.
  kubectl --namespace small port-forward service/small 8443:443 &
  export SELVEDGE_ENDPOINT=https://127.0.0.1:8443 SELVEDGE_PIN="$pin"
  SELVEDGE_TOKEN="$(secret token)" eventually '[frankfurt-0:voter frankfurt-1:voter]' members
}

only_a_cluster_at_the_public_url_prevents_a_new_one() {
  install() {
    helm install "$1" ./selvedge-broker-*.tgz --namespace "$1" --create-namespace --set resources=null \
      --set "image.repository=registry.example.com/selvedge,region=frankfurt,cluster.trustDomain=example.com,publicUrl=$2,replicas=$3"
  }
  log_of() { kubectl --namespace "$1" logs "$1-0" --container form; }
  certificate www
  echo "$NODE_ADDRESS www.example.com" >>"$WORK/node/public.hosts"
  echo 404 >site.status
  python3 "$ROOT/e2e/tests/kubernetes/other_site.py" "$NODE_ADDRESS" &
  eventually 'Error code: 404' curl -sS --max-time 3 --cacert www.crt --data '' https://www.example.com
  install site https://www.example.com 2
  eventually 'created the cluster' log_of site
  roll_out site statefulset/site

  # The other broker is all that is left of this cluster, and has no quorum.
  kubectl --namespace site patch secret site-cluster --type merge --patch '{"data": null}'
  kubectl --namespace site delete persistentvolumeclaim/data-site-0 pod/site-0
  eventually 'a cluster answers at https://site-pods' log_of site
  helm uninstall site --namespace site
  eventually 'No resources' kubectl --namespace site get pods

  install twin https://access.example.com 1
  eventually 'a cluster answers at https://access.example.com' log_of twin
  helm uninstall twin --namespace twin

  echo 503 >site.status
  install proxy https://www.example.com 1
  eventually 'cannot tell whether a cluster' log_of proxy
  block sh stringData | sed s/selvedge/proxy/g | bash -e
  eventually 'created the cluster' log_of proxy
  expect false kubectl --namespace proxy get secret proxy-cluster --output 'go-template={{base64decode .data.create}}'
  helm uninstall proxy --namespace proxy
}

the_released_chart_upgrades_with_its_values() {
  mkdir released
  git -C "$ROOT" -c safe.directory='*' archive 32067160 deploy/helm docs/alerts.yaml | tar -x -C released
  helm install old released/deploy/helm/selvedge-broker --namespace old --create-namespace --wait --timeout 3m \
    --set "image.repository=registry.example.com/selvedge,image.tag=$VERSION,resources.requests.cpu=10m" \
    --set region=frankfurt,cluster.trustDomain=example.com,replicas=1
  helm upgrade old ./selvedge-broker-*.tgz --namespace old --reuse-values
  expect check-upgrade helm get hooks old --namespace old
  roll_out old statefulset/old
  expect 'a member already' kubectl --namespace old logs old-0 --container form
}

keep_logs() {
  kubectl get pods,persistentvolumeclaims,events --all-namespaces --output wide >"$WORK/logs/objects.log" 2>&1 || true
  cp -rL /var/log/pods "$WORK/logs/" || true
}

# Each step builds on those before it, so the first failure ends the run.
steps=0 failed=0
step() {
  local log="$WORK/logs/step-$((++steps)).log" begun=$SECONDS
  cd "$WORK/user"
  # In a condition, `set -e` would not apply inside the step.
  ("$1") &>"$log" &
  if wait $!; then
    echo "ok   ${1//_/ } ($((SECONDS - begun)) s)"
    return
  fi
  failed=1
  tail -n 30 "$log"
  keep_logs
  echo "FAIL ${1//_/ }; the logs are in $WORK/logs"
  if [[ $HOLD ]]; then
    echo "The node stays up until Ctrl-C. Enter the namespaces of its kubelet with nsenter, and set KUBECONFIG=$KUBECONFIG"
    sleep infinity
  fi
  finish
}
finish() {
  echo "RESULT kubernetes steps=$steps failed=$failed"
  exit $failed
}

step the_node_enforces_restricted
step helm_install_gives_three_brokers
step connectors_join_with_their_service_account
step an_annotated_service_is_reachable_for_permitted_users_only
step an_external_name_gets_a_warning_and_no_segment
step prune_leaves_the_published_segment_alone
step the_service_disappears_with_its_annotation
step kubectl_reaches_the_api_server_through_selvedge
step helm_upgrade_rolls_the_brokers_while_a_session_continues
step an_upgrade_stops_no_broker_while_another_is_down
step a_rollout_without_helm_keeps_the_quorum_while_a_broker_is_down
step the_disruption_budget_protects_the_quorum
step a_portal_joins_and_presents_the_service
step prometheus_has_data_for_every_panel
step portal_pods_order_each_certificate_once_and_are_not_ready_without
step a_pod_runs_a_command_with_access
step a_broker_whose_volume_was_deleted_comes_back
step all_brokers_restart_at_once_even_if_the_kubelet_opens_their_keys_to_the_group
step the_doctor_finds_no_error_in_a_pod
step a_backup_leaves_the_pod
step a_second_release_joins_the_first
step a_broker_is_removed_before_its_pod
step restarted_connectors_leave_nothing_behind
step a_controller_for_one_namespace_publishes_only_there
step deleting_the_join_rule_cuts_sessions
step a_release_with_only_the_required_values_survives_a_reinstallation
step only_a_cluster_at_the_public_url_prevents_a_new_one
step the_released_chart_upgrades_with_its_values
finish
