"""Checks that the JSON Schema of configuration files and `apply --dry-run` agree.

Usage: files.py SELVEDGE, with a context for an empty cluster. Each field of each example is removed, and replaced by values
of every type. Prints the documents on which the two disagree, and exits with 1 if there are any.
"""

import concurrent.futures
import copy
import json
import os
import re
import subprocess
import sys

import jsonschema_rs
import yaml

# What the examples refer to.
BASE = """
{kind: Region, name: frankfurt}
{kind: ConnectorGroup, name: dc, region: frankfurt}
{kind: SegmentGroup, name: office}
{kind: Segment, name: wiki, hosts: [wiki.internal], tcp: [80], connector_groups: [dc]}
{kind: Site, name: hq}
{kind: Software, name: web, packages: [nginx]}
{kind: PortalGroup, name: public, hostname: start.example.com}
"""
EXAMPLES = """
{kind: Region, name: New York}
{kind: Region, name: moon, latitude: 1.5, longitude: -8}
{kind: Zone, name: internal, pass: true, search: false}
{kind: ConnectorGroup, name: other, region: frankfurt}
{kind: Group, name: staff, users: [ann]}
{kind: Segment, name: crm, hosts: ["*.büro.internal"], tcp: [443], connector_groups: [dc], groups: [office], hold_s: 5, offline_for: 8h}
{kind: Segment, name: web, networks: ["2001:db8::/32"], udp: [80-90], internet: true, health_checks: never, idle_timeout_s: 9}
{kind: Policy, name: p, cedar: "permit(principal, action, resource);", simulate: true}
{kind: Policy, name: p, allow: {groups: [sales], segments: [wiki], action: connect, when: {login_within: 12h, country: [de]}}}
{kind: Policy, name: p, deny: {unless: {platform: [Linux], network: [10.0.0.0/8], attributes: {department: [a, 1]}}}}
{kind: Policy, name: p, deny: {when: {hours: {from: "8:00", to: "18:30", zone: Europe/Berlin, days: [Monday]}}}}
{kind: Policy, name: p, allow: {software: [web], to: [web], tcp: [5432]}}
{kind: Policy, name: p, deny: {users: [ann]}, waits_for: [ann], tests: [{groups: [sales], to: "wiki.internal:80", allowed: false}]}
{kind: Receiver, name: r, address: "127.0.0.1:9", protocol: hec, token: {env: SECRET}, hec: {index: main}}
{kind: Receiver, name: r, address: "127.0.0.1:9", protocol: https, format: slack, path: /x, filter: {verdicts: [denied]}}
{kind: Receiver, name: r, address: "127.0.0.1:9", protocol: kafka, topic: t, format: lss, lss: {audit: x}}
{kind: Directory, name: d, issuer: "https://127.0.0.1", client_id: c, domains: [a.test], create_users: true, login_life_s: 600}
{kind: Directory, name: d, issuer: "https://127.0.0.1", client_id: c, client_secret: {env: SECRET}, claims: {a: b}, scopes: [x]}
{kind: Posture, name: p, facts: {firewall: true, kernel: [">=6"]}, max_age_s: 600}
{kind: Posture, name: p, files: [/etc/a, {path: /etc/b}]}
{kind: Posture, name: p, source: mdm, facts: {compliant: true}}
{kind: Channel, name: c, type: mail, server: "127.0.0.1:9", tls: starttls, from: it@a.test, to: [ops@a.test]}
{kind: Channel, name: c, type: slack, url: {env: HOOK}}
{kind: Organisation, name: o, display_name: Acme, help: help@a.test}
{kind: Site, name: other, resolvers: [10.0.0.2]}
{kind: Workload, name: w, site: hq, addresses: [10.0.0.0/24]}
{kind: Software, name: s, paths: [/bin/*], users: [root], sites: [hq]}
{kind: Software, name: s, addresses: [public]}
{kind: JoinRule, name: j, issuer: "https://127.0.0.1:9", audience: a.test, claims: {sub: x}, connector_group: dc, life_s: 600, publish: {domain: k.test, segment_groups: [office]}}
{kind: PortalGroup, name: other, hostname: other.example.com, port: 8443}
{kind: WebApplication, name: w, hostname: w.example.com, portal_group: public, segment: wiki, title: W, trusted_origins: ["https://a.test"]}
{kind: WebApplication, name: p, hostname: p.example.com, portal_group: public, segment: wiki, token_life_s: 60, open_paths: [{path: /hooks/*, from: [192.0.2.0/24], methods: [POST]}]}
{kind: WebApplication, name: h, hostname: h.example.com, portal_group: public, segment: wiki, http2: true, identity_headers: {directories: [corp], user: X-User}}
"""
VALUES = [None, "", "a b!", "600", 0, -1, 600, 70_000, 2**32, 1.5, True, [], ["a b!"], {}, {"unknown": 1}]
# Refusals that need other objects, or more than a schema can express.
BEYOND_SCHEMAS = re.compile("|".join([
    "not found", "does not exist", "is not a time zone", "no kind of record", "`token` is required", "test `",
    "environment variable", "`url` is required",
]))


def variants(document):
    """Yields the document, and each with one change."""
    yield document
    yield {**document, "kind": document["kind"].lower()}

    def places(value, path):
        for key, inner in value.items() if isinstance(value, dict) else enumerate(value):
            yield path, key
            if isinstance(inner, (dict, list)):
                yield from places(inner, [*path, key])

    for path, key in places(document, []):
        # Every kind has the same rules for these.
        is_common = not path and key in ("kind", "name") and document["kind"] not in ("Zone", "Group", "Region")
        for value in [KeyError] if is_common else [KeyError, *VALUES]:
            changed = parent = copy.deepcopy(document)
            for step in path:
                parent = parent[step]
            if value is KeyError:
                del parent[key]
            else:
                parent[key] = value
            yield changed


def run(*words, text=None):
    done = subprocess.run([sys.argv[1], *words], input=text, capture_output=True, text=True, check=False,
                          env={**os.environ, "SECRET": "x", "HOOK": "https://127.0.0.1:9/x"})
    return done.returncode == 0, done.stdout + done.stderr


def disagreement(document):
    text = yaml.safe_dump(document, sort_keys=False, allow_unicode=True)
    is_applied, said = run("apply", "--dry-run", "-f", "-", text=text)
    is_valid = validator.is_valid(document)
    if is_applied and not is_valid:
        return f"only the schema refuses {json.dumps(document)}"
    # A schema has no ranges for numbers in quotes.
    if '"600"' in json.dumps(document) and "must be -90 to 90" in said:
        return None
    if is_valid and not is_applied and not BEYOND_SCHEMAS.search(said):
        return f"only apply refuses {json.dumps(document)}: {said.strip()}"
    return None


# A field without a value, rather than the word `null`.
yaml.SafeDumper.add_representer(type(None), lambda dumper, _: dumper.represent_scalar("tag:yaml.org,2002:null", ""))
validator = jsonschema_rs.validator_for(json.loads(run("policy", "schema", "--files")[1]))
is_ready, why = run("apply", "-f", "-", text="\n---\n".join(BASE.strip().splitlines()))
assert is_ready, why
examples = [yaml.safe_load(line) for line in EXAMPLES.strip().splitlines()]
for example in examples:
    is_ready, why = run("apply", "--dry-run", "-f", "-", text=yaml.safe_dump(example))
    assert is_ready, f"{example}: {why}"
with concurrent.futures.ThreadPoolExecutor(2) as pool:
    found = [one for one in pool.map(disagreement, (one for example in examples for one in variants(example))) if one]
print("\n".join(found))
sys.exit(bool(found))
