"""Checks a broker's answers against its OpenAPI document, with schemathesis.

Usage: api.py URL TOKEN PORT, where PORT is that of the application `shop.internal`, which Ann has used.

Random requests are mostly refused, so every operation is first called in a way that succeeds. Changes to the
configuration are only ever dry runs: a random receiver or directory would make the broker connect to a random host.
"""

import sys
import time

import hypothesis
import requests
import schemathesis
import urllib3
from schemathesis.core.control import SkipTest
from schemathesis.core.failures import FailureGroup
from schemathesis.specs.openapi import checks

EXAMPLES = 10
# These end the token, or the broker's service, for everything after them.
LAST = ("/made/revoke", "/tokens/{id}", "/cluster/brokers/{node}/drain", "/cluster/brokers/{node}", "/cluster/time")
# These need agents, gateways, portals, more brokers, an identity provider, a restore or a user's login to succeed.
ONLY_REFUSED = {
    "POST /agents/confirm", "POST /agents/delete", "POST /gateways/delete", "POST /portals/delete",
    "POST /devices/delete", "POST /readmit",
    "POST /workloads/delete", "POST /cluster/brokers/{node}/promote", "DELETE /cluster/brokers/{node}",
    "POST /cluster/transfer", "POST /directories/test", "POST /release", "POST /requests",
    "POST /cluster/brokers/{node}/demote",
    # These need a CA that only the CLI can create.
    "POST /ca/renew", "POST /ca/rotate", "POST /ca/finish", "POST /ca/rollback",
    # This needs a sync with held changes.
    "POST /directories/{name}/sync/confirm",
    # These need a signed release.
    "POST /updates/start", "POST /updates/resume",
}

urllib3.disable_warnings()
url, token, port = sys.argv[1], sys.argv[2], int(sys.argv[3])
AUTHORIZATION = {"Authorization": f"Bearer {token}"}
schema = schemathesis.openapi.from_url(f"{url}/api/v1/openapi.json", headers=AUTHORIZATION, verify=False)
CHECKS = [checks.status_code_conformance, checks.content_type_conformance, checks.response_headers_conformance,
          checks.response_schema_conformance]
wrong, succeeded = {}, set()


def name_of(operation):
    return f"{operation.method.upper()} {operation.path.removeprefix('/api/v1')}"


def send(case):
    name = name_of(case.operation)
    if name == "POST /apply":
        case.body = {**(case.body if isinstance(case.body, dict) else {}), "dry_run": True}
    if name == "POST /updates/start" and isinstance(case.body, dict):
        # The broker would connect to a random host.
        case.body.pop("source", None)
    if case.query and "follow" in case.query:
        case.query["follow"] = "false"
    for attempts_left in reversed(range(5)):
        try:
            response = case.call(headers=AUTHORIZATION, verify=False, timeout=60)
        except requests.ConnectionError:
            # A broker that refuses a request before it has read the body closes the connection.
            if not attempts_left:
                raise
        else:
            check(case, response)
            return response


def check(case, response):
    name = name_of(case.operation)
    if response.status_code < 300:
        succeeded.add(name)
    if response.status_code == 500:
        wrong.setdefault(name, f"internal error: {response.text}\n{case.as_curl_command()}")
    try:
        case.validate_response(response, checks=CHECKS)
    except FailureGroup as failures:
        wrong.setdefault(name, str(failures))


def call(name, body=None, path=None, **query):
    method, route = name.split()
    given = {} if body is None else {"body": body}
    response = send(schema[f"/api/v1{route}"][method].Case(path_parameters=path, query=query, **given))
    assert response.status_code < 300, f"{name}: {response.text}"
    return response.json() if response.headers.get("content-type") == ["application/json"] else None


def succeed():
    ann, shop = "ann@test.example", {"host": "shop.internal", "port": port}
    for route in ("/agents /audit /audit/search /audit/streams /certificate /cluster/secret-keys /connectors /directories "
                  "/events /gateways /groups /health /keys /openapi.json /portals /receivers /revisions /sessions /tokens "
                  "/users /workloads /devices/serials /join-rules /readmissions /whoami /events/snapshot /applications").split():
        call(f"GET {route}")
    for route in ("/flows", "/flows/recorded", "/usage", "/discover", "/suggest", "/policies/usage"):
        call(f"POST {route}", {"since_ms": 0})
    for voters in (3, 0):
        call("PUT /cluster/autopilot", {"voters": voters})
    objects = call("GET /objects")["objects"]
    denial = {"Policy": {"name": "nobody", "deny": {"groups": ["sales", "salse"]}, "waits_for": ["salse"]}}
    call("POST /apply", {"objects": [*objects, denial]})
    call("POST /simulate", {"change": {"objects": [denial]}, "since_ms": 0})
    real = schema["/api/v1/apply"]["POST"].Case(body={"objects": [{"Zone": {"name": "other"}}]})
    check(real, real.call(headers={**AUTHORIZATION, "Prefer": "enforced"}, verify=False))
    for user in (ann, "bob@test.example"):
        call("GET /explain", user=user, **shop)
        call("GET /reach/what", user=user)
    call("GET /path", user=ann, **shop)
    call("GET /reach/who", **shop)
    call("GET /explain/talk", software="web", to="web", port=80)
    device = {"id": call("GET /devices", user=ann)["devices"][0]["id"]}
    call("POST /devices/{id}/posture", {"source": "mdm", "facts": {"compliant": True}}, device)
    call("GET /devices/{id}/posture", path=device)
    call("POST /devices/approve", {"device": device["id"]})
    call("GET /requests/available")
    call("POST /requests/answer", {"request": call("GET /requests")["requests"][0]["id"], "approved": True})
    call("POST /channels/test", {"name": "chat"})
    call("GET /channels")
    call("POST /receivers/test", {"name": "siem"})
    call("POST /receivers/resend", {"name": "siem"})
    call("POST /receivers/dismiss", {"name": "siem"})
    call("POST /agents/mode", {"subject": "site/office", "mode": "simulate"})
    call("POST /sessions/cut", {"user": ann})
    for route in ("/disable", "/enable"):
        call(f"POST {route}", {"subject": f"user/{ann}"})
    call("GET /activity", application="shop", period="day")
    call("GET /activity/top", period="day")
    call("POST /totals", {"subject": "cluster", "span": {"period": "day", "from_ms": 0}})
    for subject in ({"application": "shop"}, {"user": ann}):
        call("POST /review", subject)
    call("POST /review/past", {"subject": {"application": "shop"}, "since": time.strftime("%Y-%m-%d", time.gmtime())})
    sales = next(group["id"] for group in call("GET /groups")["groups"] if "sales" in group.values())
    call("POST /users/preview", {"users": [call("GET /users/{id}", path={"id": ann})["id"]], "action": "disable"})
    eve = {"user": "eve@local.example"}
    call("POST /users/add", {"user_name": eve["user"]})
    call("POST /users/groups", {**eve, "add": ["staff"]})
    call("POST /users/rename", {**eve, "display_name": "Eve"})
    call("POST /users/owner", {**eve, "owner": False})
    call("GET /users/logins", **eve)
    call("POST /users/import", {"list": "fay@local.example"})
    call("POST /users/add", {"user_name": "twin@local.example"})
    call("POST /users/merge", {"user": "twin@local.example", "into": ann})
    call("GET /users/import/progress")
    call("POST /users/resend", {"all": True})
    call("POST /users/export", {})
    call("POST /users/end-date", {**eve, "expires": "2090-01-01"})
    call("GET /end-dates")
    for route in ("/users/sign-out", "/users/reset", "/users/unlock", "/users/delete"):
        call(f"POST {route}", eve)
    call("POST /groups/role", {"group": sales, "role": "auditor"})
    call("POST /directories", {"name": "more"})
    call("GET /directories/{name}/sync", path={"name": "more"})
    call("DELETE /directories/{name}/sync", path={"name": "more"})
    key = call("POST /keys", {"kind": "connector", "name": "more", "target": "here"})
    token = call("POST /portal-tokens", {"name": "deploy", "application": "shop", "workload": "ci"})
    call("GET /portal-tokens", workload="ci")
    call("POST /phones/enable", {"groups": ["sales"], "applications": ["shop"]})
    call("POST /phones", {"user": ann, "name": "tablet", "public_key": "BwcH" * 10 + "Bwc="})
    call("GET /phones")
    call("GET /devices")
    call("POST /phones/disable", {})
    call("GET /made", maker="token/checker")
    call("DELETE /portal-tokens/{id}", path={"id": token["id"]})
    call("DELETE /keys/{id}", path={"id": key["id"]})
    other = call("POST /tokens", {"name": "more", "role": "admin"})
    call("POST /made/adopt", {"maker": "token/more"})
    call("POST /made/revoke", {"maker": "token/more"})
    call("DELETE /tokens/{id}", path={"id": other["id"]})
    call("POST /connectors/move", {"connector": "connector", "group": "there"})
    call("POST /revoke", {"subject": "connector/connector"})
    call("POST /connectors/delete", {"connector": "connector"})
    cluster = call("GET /cluster")
    call("PUT /cluster/settings", {"hold_ms": 30_000})
    call("PUT /cluster/limits", {"limit": "receivers", "value": 9})
    call("PUT /cluster/version", {"version": cluster["version"]})
    call("POST /backups/key", {"public_key": "09" + "00" * 31})
    call("POST /backups/create", {})
    call("GET /backups")
    call("GET /backups/status")
    call("POST /updates/settings", {"group": "connectors", "window": "sat 02:00-04:00", "canary_count": 1})
    call("GET /updates")
    call("POST /updates/pause", {})
    call("POST /updates/off", {})
    call("GET /ca/csr")
    call("POST /ca/import", {"remove": True})
    call("GET /ca/export")
    call("GET /ca")
    call("POST /cluster/secret-keys", {"scope": "web"})
    call("POST /server-keys", {"kind": "ssh"})
    key = call("GET /server-keys")["server_keys"][0]["name"]
    call("POST /server-keys/switch", {"name": key})
    call("POST /server-keys/drop", {"name": key})
    call("POST /cluster/time", {"time_ms": int(time.time() * 1000) + 5_000})
    call("POST /cluster/brokers/{node}/drain", {"draining": False}, {"node": cluster["brokers"][0]["node"]})
    # Not UTF-8, which the web framework notices before any handler.
    broken = schema["/api/v1/keys/{id}"]["DELETE"].Case(path_parameters={"id": "%FF"})
    send(broken)


def fuzz(operation, mode):
    @hypothesis.settings(max_examples=EXAMPLES, deadline=None, database=None, derandomize=True,
                         phases=[hypothesis.Phase.generate], suppress_health_check=list(hypothesis.HealthCheck))
    @hypothesis.given(operation.as_strategy(generation_mode=mode))
    def run(case):
        send(case)

    try:
        run()
    except (hypothesis.errors.Unsatisfiable, SkipTest):
        # An operation without input has no wrong input.
        assert mode == schemathesis.GenerationMode.NEGATIVE, name_of(operation)


succeed()
operations = [result.ok() for result in schema.get_all_operations()]
for name in {name_of(operation) for operation in operations} - succeeded - ONLY_REFUSED:
    wrong[name] = "never succeeded: call it in `succeed`"
for operation in sorted(operations, key=lambda operation: [operation.path.endswith(path) for path in reversed(LAST)]):
    if operation.path.endswith(LAST[0]):
        # Fails if all that came before was only refused for its token.
        call("GET /cluster")
    for mode in schemathesis.GenerationMode:
        fuzz(operation, mode)
for name, why in wrong.items():
    print(f"{name}: {why}\n")
sys.exit(bool(wrong))
