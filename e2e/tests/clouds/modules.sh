# Validates and applies the examples of the manual, and saves their boot scripts as MACHINE.sh.
# shellcheck shell=bash
export AWS_EC2_METADATA_DISABLED=true AWS_ENDPOINT_URL=http://198.51.100.1:5000 TF_CLI_ARGS=-no-color TF_INPUT=0
"$TOOLS/moto/run" -m moto.server --host 198.51.100.1 --port 5000 &>moto.log &

# tofu DIRECTORY ARGUMENT...: the output goes to tofu.log.
tofu() { "$TOOLS/cloud-providers/run" -chdir="$1" "${@:2}" &>tofu.log || fail "tofu $*: $(tail -n 80 tofu.log | cut -c -1000)"; }

# validate DIRECTORY PAGE...
validate() {
  cp -r "$ROOT/e2e/tests/clouds/$1" .
  mkdir "$1/selvedge"
  cp -r "$ROOT/deploy" "$1/selvedge"
  # shellcheck disable=SC2016 # Markdown's backquotes
  (cd "$ROOT/docs/how-to" && sed -n '/^```hcl$/,/^```$/{/^```/!p}' "${@:2}") >"$1/pages.tf"
  printf 'variable "%s" { default = "%s" }\n' binary_url https://acme.example.com:8443/program \
    binary_sha256 "$(sha256sum program | cut -d ' ' -f 1)" >"$1/binary.tf"
  tofu "$1" fmt -check -recursive
  tofu "$1" init -plugin-dir="$WORK/plugins"
  tofu "$1" validate
  if grep -q Warning tofu.log; then fail "$(cat tofu.log)"; fi
}

step 'the modules are valid'
mkdir plugins
cp -rs "$TOOLS/cloud-providers/root/plugins/registry.terraform.io" plugins/registry.opentofu.org
validate mocked deploy-on-azure.md deploy-on-google-cloud.md
validate aws deploy-brokers-on-aws.md
for module in "$ROOT"/deploy/*/terraform/*; do
  grep -qF "${module#"$ROOT"}\"" {aws,mocked}/.terraform/modules/modules.json || fail "no example uses $module"
done

step 'those for Azure and Google Cloud apply with mock providers'
tofu mocked test -verbose -json
values() { jq -ser ".. | objects | select(.address | strings | contains(\"$1\")) | .values.$2 // empty" tofu.log; }
values azure_connectors custom_data | base64 --decode >azure.sh
values azure_gateway custom_data | base64 --decode >gateway.sh
values google_connectors metadata_startup_script >google.sh

step 'those for AWS apply to moto'
# AWS takes the size from the image, but moto requires one.
sed -i '/volume_type/a volume_size = 8' aws/selvedge/deploy/aws/terraform/{connectors,gateway}/main.tf
tofu aws apply -auto-approve
for name in fra-1 dub-1 iad-1; do
  jq -er ".resources[] | select(.type == \"aws_instance\").instances[] | select(.index_key == \"$name\").attributes.user_data_base64" \
    aws/terraform.tfstate | base64 --decode >$name.sh
done

step 'a new binary leaves running brokers alone'
tofu aws plan -target=module.brokers -var binary_url=https://downloads.example.com/next
if grep -q '# module.brokers.aws_instance' tofu.log; then fail "$(cat tofu.log)"; fi
