"""Has Prometheus scrape the pods as the charts' PodMonitors say, and evaluate the alerts and the dashboard's queries.

The Prometheus Operator does not run: this translates its objects into a configuration file.
"""

import json
import subprocess
import time
import urllib.parse
import urllib.request
from pathlib import Path

from charts import MONITORING, REQUIRED, TOOLS, dashboard_queries, of_kind, render


def scrape_config(monitor):
    labels = monitor["spec"]["selector"]["matchLabels"]
    # Any release of the chart.
    selector = ",".join(f"{name}={value}" for name, value in labels.items() if not name.endswith("/instance"))
    (endpoint,) = monitor["spec"]["podMetricsEndpoints"]
    listed = subprocess.check_output(["kubectl", "get", "pods", "--all-namespaces", "--selector", selector, "--output", "json"])
    targets = [
        {
            "targets": [f"{pod['status']['podIP']}:{port['containerPort']}"],
            "labels": {"__meta_kubernetes_namespace": pod["metadata"]["namespace"], "__meta_kubernetes_pod_name": pod["metadata"]["name"]},
        }
        for pod in json.loads(listed)["items"]
        for port in pod["spec"]["containers"][0]["ports"]
        if port["name"] == endpoint["port"]
    ]
    rules = json.dumps(endpoint["relabelings"]).replace("sourceLabels", "source_labels").replace("targetLabel", "target_label")
    return {"job_name": selector, "static_configs": targets, "relabel_configs": json.loads(rules)}


def ask(path, **query):
    with urllib.request.urlopen(f"http://127.0.0.1:9090/api/v1/{path}?{urllib.parse.urlencode(query)}") as answer:
        return json.load(answer)["data"]


def problems(queries):
    found = [f"no data: {query}" for query in queries if not ask("query", query=query)["result"]]
    found += [f"down: {target['scrapeUrl']}" for target in ask("targets")["activeTargets"] if target["health"] != "up"]
    rules = [rule for group in ask("rules")["groups"] for rule in group["rules"]]
    return found + [f"not evaluated: {rule['name']}" for rule in rules if rule["health"] != "ok"]


def main():
    objects = render("broker", monitoring=MONITORING)
    for chart in REQUIRED.keys() - {"broker"}:
        objects += render(chart, monitoring={"podMonitor": True, "from": ["10.244.0.0/24"]})
    Path("rules.json").write_text(json.dumps(of_kind("PrometheusRule", objects)[0]["spec"]))
    config = {
        "global": {"scrape_interval": "2s", "evaluation_interval": "2s"},
        "rule_files": ["rules.json"],
        "scrape_configs": [scrape_config(monitor) for monitor in of_kind("PodMonitor", objects)],
    }
    Path("prometheus.json").write_text(json.dumps(config))
    queries = [*dashboard_queries(), 'up{job="selvedge", instance="selvedge/selvedge-0"} == 1']
    command = [TOOLS / "prometheus/run", "--config.file=prometheus.json", "--web.listen-address=127.0.0.1:9090", "--storage.tsdb.path=samples"]
    prometheus, deadline = subprocess.Popen([*command, "--log.level=warn"]), time.monotonic() + 60
    try:
        while True:
            try:
                found = problems(queries)
            except OSError as error:
                found = [f"cannot ask Prometheus: {error}"]
            if not found:
                return
            assert time.monotonic() < deadline, "\n".join(found)
            time.sleep(1)
    finally:
        prometheus.terminate()
        prometheus.wait()


if __name__ == "__main__":
    main()
