"""Checks the Helm charts without Kubernetes. `scripts/test-kubernetes --charts` runs it."""

import json
import os
import re
import shutil
import subprocess
import tempfile
import tomllib
import unittest
from pathlib import Path

import yaml

ROOT, TOOLS = Path(os.environ["ROOT"]), Path(os.environ["TOOLS"])
JOIN = {"cluster": "access.example.com:443", "rule": "prod", "audience": "access.example.com"}
REQUIRED = {
    "broker": {"region": "frankfurt", "cluster": {"trustDomain": "example.com"}},
    "connector": {"join": JOIN, "allow": ["10.96.0.0/16"]},
    "portal": {"join": JOIN, "tlsSecrets": ["apps-tls"]},
}
MONITORING = {"podMonitor": True, "rules": True, "dashboard": True}


def folder(chart):
    return ROOT / f"deploy/helm/selvedge-{chart}"


def helm(command, chart, values):
    values = {"image": {"repository": "registry.example.com/selvedge"}, **REQUIRED[chart], **values}
    arguments = [TOOLS / "helm/run", *command, folder(chart), "--namespace", "access", "--values", "-"]
    return subprocess.run(arguments, input=json.dumps(values), capture_output=True, text=True)


def render(chart, **values):
    done = helm(["template", "one"], chart, values)
    assert done.returncode == 0, done.stderr
    return [found for found in yaml.safe_load_all(done.stdout) if found]


def of_kind(kind, objects):
    return [found for found in objects if found["kind"] == kind]


def pods(objects):
    return [found["spec"]["template"] for found in of_kind("StatefulSet", objects) + of_kind("Deployment", objects)]


def dashboard_queries():
    data = of_kind("ConfigMap", render("broker", monitoring=MONITORING))
    dashboard = json.loads(next(found["data"]["selvedge.json"] for found in data if "selvedge.json" in found["data"]))
    targets = [target for panel in dashboard["panels"] for target in panel.get("targets", [])]
    return [target["expr"].replace("$__rate_interval", "1m") for target in targets]


class Charts(unittest.TestCase):
    def test_helm_lint_finds_nothing(self):
        for chart in REQUIRED:
            done = helm(["lint", "--strict"], chart, {})
            self.assertEqual(done.returncode, 0, done.stdout + done.stderr)

    def test_every_value_is_in_the_schema_and_in_the_reference(self):
        page = (ROOT / "docs/reference/helm-charts.md").read_text()
        for chart in REQUIRED:
            values = yaml.safe_load((folder(chart) / "values.yaml").read_text())
            schema = json.loads((folder(chart) / "values.schema.json").read_text())
            self.assertEqual({*values, "enabled", "global"}, set(schema["properties"]))
            for name in values:
                self.assertRegex(page, f"`{name}[`.]")

    def test_wrong_values_are_refused_with_their_name(self):
        joins = {"create": False, "endpoints": ["https://access.example.com"]}
        for chart, values, message in [
            ("broker", {"image": {}}, "set `image.repository`"),
            ("broker", {"region": ""}, "set `region`"),
            ("broker", {"cluster": {}}, "set `cluster.trustDomain`"),
            ("broker", {"cluster": {"create": False}}, "set `cluster.endpoints`"),
            ("broker", {"cluster": {**joins, "create": True, "trustDomain": "a"}}, "also set `cluster.create: false`"),
            ("broker", {"host": "access.example.com"}, "`host` must contain {n}"),
            ("broker", {"roles": ["edge"]}, "needs all `roles`"),
            ("broker", {"cluster": joins, "roles": ["web"]}, "need `tlsSecret`"),
            ("broker", {"replica": 3}, "'replica' not allowed"),
            ("broker", {"publicUrl": "access.example.com"}, "/publicUrl"),
            ("connector", {"allow": []}, "set `allow`"),
            ("connector", {"join": {**JOIN, "audience": ""}}, "set `join.audience`"),
            ("connector", {"join": {**JOIN, "pin": "PIN"}}, "/join/pin"),
            ("connector", {"publish": {"enabled": True}}, "needs `domain`"),
            ("connector", {"monitoring": {"podMonitor": True}}, "needs `monitoring.from`"),
            ("portal", {"tlsSecrets": []}, "set `tlsSecrets`"),
        ]:
            with self.subTest(message):
                done = helm(["template", "one"], chart, values)
                self.assertNotEqual(done.returncode, 0)
                self.assertIn(message, done.stderr)

    def test_config_is_merged_into_the_toml_file_and_restarts_the_pods(self):
        config = {"limits": {"sessions": 2000000}, "web": {"tls12": False}, "log": 'a="b"'}
        before, after = render("broker", tlsSecret="tls"), render("broker", tlsSecret="tls", config=config)
        file = tomllib.loads(of_kind("ConfigMap", after)[0]["data"]["broker.toml"])
        self.assertEqual(repr(file["limits"]["sessions"]), "2000000")
        self.assertEqual((set(file["web"]), file["log"]), ({"certificate", "key", "tls12"}, 'a="b"'))
        self.assertNotEqual(pods(before), pods(after))

    def test_optional_values_reach_every_pod(self):
        values = {
            "env": [{"name": "HTTPS_PROXY", "value": "http://proxy.example.com:3128"}],
            "extraVolumes": [{"name": "extra", "emptyDir": {}}],
            "extraVolumeMounts": [{"name": "extra", "mountPath": "/extra"}],
            "tolerations": [{"operator": "Exists"}],
            "podLabels": {"team": "network"},
            "podSecurityContext": {"runAsUser": None},
        }
        controller = {"domain": "k8s.example.com", "publish": {"enabled": True}}
        found = pods(render("broker", **values) + render("connector", **values, **controller) + render("portal", **values))
        self.assertEqual(len(found), 4)
        for pod in found:
            self.assertEqual(pod["metadata"]["labels"]["team"], "network")
            self.assertEqual(pod["spec"]["tolerations"], values["tolerations"])
            self.assertIn(values["extraVolumes"][0], pod["spec"]["volumes"])
            self.assertNotIn("runAsUser", pod["spec"]["securityContext"])
            for container in pod["spec"].get("initContainers", []) + pod["spec"]["containers"]:
                self.assertIn(values["env"][0], container["env"])
                self.assertIn(values["extraVolumeMounts"][0], container["volumeMounts"])
                self.assertTrue(container["securityContext"]["readOnlyRootFilesystem"])

    def test_only_the_init_container_of_a_broker_has_a_token_for_the_api(self):
        objects = render("broker", upgradeCheck=False)
        (account,), (pod,) = of_kind("ServiceAccount", objects), pods(objects)
        self.assertIs(account["automountServiceAccountToken"], False)
        self.assertIn("kubernetes-api", json.dumps(pod["spec"]["initContainers"]))
        self.assertNotIn("kubernetes-api", json.dumps(pod["spec"]["containers"]))

    def test_only_portals_with_acme_get_a_secret_and_only_challenges_on_the_port_reach_unready_pods(self):
        self.assertEqual(of_kind("Role", render("portal")), [])
        for hook in [[], ["/hook"]]:
            objects = render("portal", tlsSecrets=[], config={"acme": {"agree_to_terms": True, "dns_hook": hook}})
            (secret,), (role,), (service,), (config,) = (of_kind(kind, objects) for kind in ["Secret", "Role", "Service", "ConfigMap"])
            self.assertEqual(tomllib.loads(config["data"]["portal.toml"])["acme_secret"], secret["metadata"]["name"])
            self.assertEqual([rule["resourceNames"] for rule in role["rules"]], [[secret["metadata"]["name"]]])
            self.assertEqual("publishNotReadyAddresses" in service["spec"], not hook)

    def test_the_charts_can_be_subcharts_of_one(self):
        def template(name_of):
            common = {"enabled": True, "image": {"repository": "registry.example.com/selvedge"}}
            values = {f"selvedge-{chart}": {**own, **common, "fullnameOverride": name_of(chart)} for chart, own in REQUIRED.items()}
            arguments = [TOOLS / "helm/run", "template", "umbrella", parent, "--values", "-"]
            return subprocess.run(arguments, input=json.dumps(values), capture_output=True, text=True)

        with tempfile.TemporaryDirectory() as parent:
            Path(parent, "Chart.yaml").write_text("{apiVersion: v2, name: parent, version: 1.0.0}")
            for chart in REQUIRED:
                shutil.copytree(folder(chart), Path(parent, "charts", folder(chart).name))
            self.assertIn("set `fullnameOverride`", template(lambda _: "").stderr)
            done = template(lambda chart: chart)
        self.assertEqual(done.returncode, 0, done.stderr)
        names = [(found["kind"], found["metadata"]["name"]) for found in yaml.safe_load_all(done.stdout) if found]
        self.assertEqual(len(names), len(set(names)))
        self.assertEqual([line for line in done.stdout.splitlines() if "umbrella" in line and "/instance:" not in line], [])

    def test_the_join_rule_in_the_notes_has_no_fixed_keys(self):
        for chart in ["connector", "portal"]:
            notes = helm(["install", "--dry-run=client", "one"], chart, {"fullnameOverride": "two"}).stdout.split("NOTES:")[1]
            rule = yaml.safe_load(notes.split("\n\n")[1])
            self.assertEqual(rule["claims"], {"namespace": "access", "service_account": "two"})
            self.assertNotIn("keys", rule)

    def test_the_examples_for_clouds_reach_every_load_balancer(self):
        for cloud in ["eks", "gke", "aks"]:
            for chart, count in [("broker", 4), ("portal", 1)]:
                values = yaml.safe_load((ROOT / f"deploy/helm/examples/{cloud}-{chart}.yaml").read_text())
                public = [found for found in of_kind("Service", render(chart, **values)) if found["spec"].get("type") == "LoadBalancer"]
                self.assertEqual([found["metadata"]["annotations"] for found in public], [values["service"]["annotations"]] * count)

    def test_a_controller_for_some_namespaces_has_permissions_only_there(self):
        objects = render("connector", domain="k8s.example.com", publish={"enabled": True, "namespaces": ["a", "b"]})
        granted = [(found["kind"], found["metadata"].get("namespace")) for found in objects if "Role" in found["kind"]]
        self.assertEqual(sorted(granted), [("Role", "a"), ("Role", "b"), ("RoleBinding", "a"), ("RoleBinding", "b")])

    def test_pod_monitors_select_a_port_of_their_pods(self):
        for chart in REQUIRED:
            more = {} if chart == "broker" else {"from": ["10.244.0.0/16"]}
            objects = render(chart, monitoring={"podMonitor": True, "labels": {"release": "prometheus"}, **more})
            (monitor,), (pod,) = of_kind("PodMonitor", objects), pods(objects)
            self.assertEqual(monitor["metadata"]["labels"]["release"], "prometheus")
            self.assertLessEqual(monitor["spec"]["selector"]["matchLabels"].items(), pod["metadata"]["labels"].items())
            ports = [port["name"] for port in pod["spec"]["containers"][0]["ports"]]
            self.assertIn(monitor["spec"]["podMetricsEndpoints"][0]["port"], ports)

    def test_the_rules_are_those_of_the_docs_with_links_to_their_runbooks(self):
        (plain,) = of_kind("PrometheusRule", render("broker", monitoring=MONITORING))
        self.assertEqual(plain["spec"], yaml.safe_load((ROOT / "docs/alerts.yaml").read_text()))
        (linked,) = of_kind("PrometheusRule", render("broker", monitoring={"rules": True, "docsUrl": "https://example.com/docs/"}))
        annotations = linked["spec"]["groups"][0]["rules"][0]["annotations"]
        self.assertEqual(annotations["runbook_url"], "https://example.com/docs/" + annotations["runbook"])

    def test_the_queries_of_the_dashboard_parse_and_name_documented_metrics(self):
        queries = dashboard_queries()
        self.assertGreater(len(queries), 20)
        pages = "".join((ROOT / f"docs/reference/{page}.md").read_text() for page in ["metrics", "configuration", "services"])
        for name in re.findall(r"selvedge_\w+", " ".join(queries)):
            self.assertTrue(f"`{name.removesuffix('_bucket')}`" in pages, f"{name} is not in the reference")
        with tempfile.NamedTemporaryFile("w") as file:
            rules = [{"record": f"panel_{number}", "expr": query} for number, query in enumerate(queries)]
            json.dump({"groups": [{"name": "dashboard", "rules": rules}]}, file)
            file.flush()
            promtool = TOOLS / "prometheus/root/usr/bin/promtool"
            done = subprocess.run([promtool, "check", "rules", file.name], capture_output=True, text=True)
            self.assertEqual(done.returncode, 0, done.stdout + done.stderr)


if __name__ == "__main__":
    unittest.main()
