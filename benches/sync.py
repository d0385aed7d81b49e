"""Measures `selvedge directory sync` between OpenLDAP and one broker.

Exits with 1 if the first run takes over a minute for 50,000 users, or if a run without changes writes to the replicated log or needs 256 MiB.
"""

import argparse
import contextlib
import http.client
import json
import os
import re
import socket
import subprocess
import sys
import tempfile
import time
from pathlib import Path

BASE = "dc=test,dc=example"
TEAM_USERS = 100
MEMORY_MIB_MAX = 256
FIRST_RUN_S_MAX = 60
USERS = 50_000


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("selvedge", type=os.path.abspath)
    parser.add_argument("slapd", type=os.path.abspath, help="the output of `scripts/tool slapd`")
    parser.add_argument("--users", type=int, default=USERS)
    args = parser.parse_args()
    for name in [name for name in os.environ if name.startswith("SELVEDGE_")]:
        del os.environ[name]
    with tempfile.TemporaryDirectory() as folder, contextlib.ExitStack() as servers:
        os.chdir(folder)
        os.environ.update(SELVEDGE_HOME=f"{folder}/home", NO_PROXY="127.0.0.1")
        ops = free_address()
        cluster = start_broker(servers, args.selvedge, ops)
        source = start_slapd(servers, args.slapd, args.users)
        Path("sync.toml").write_text(cluster + source)
        first_s = measure("first run", args, ops)["wall_s"]
        runs = [measure("unchanged", args, ops) for _ in range(3)]
    worst = {name: max(run[name] for run in runs) for name in runs[0]}
    print("RESULT", json.dumps({"users": args.users, "cores": os.cpu_count(), "sync_first_s": first_s, **worst}))
    if first_s > FIRST_RUN_S_MAX * max(1, args.users / USERS):
        sys.exit("the first run missed its target")
    if worst["log_writes"] or worst["changed"] or worst["peak_mib"] >= MEMORY_MIB_MAX:
        sys.exit("a run without changes missed its target")


def start_broker(servers, selvedge, ops):
    """Returns the top-level keys of the sync's configuration."""
    web = free_address()
    Path("broker.toml").write_text(f"""
data_dir = "{Path.cwd()}/broker"
name = "b1"
region = "here"
host = "b1.brokers.test"
listen = "{web}"
ops.bind = "{ops}"
backup.enabled = false
""")
    created = output(selvedge, "cluster", "init", "--config=broker.toml", "--trust-domain=test.example", "--json")
    pin = json.loads(created)["pin"]
    token = start(servers, [selvedge, "broker", "--config=broker.toml"], r"svt_\S+(?=\s)")
    output(selvedge, "context", "create", "bench", f"--endpoint=https://{web}", "--pin", pin, "--token", token)
    Path("token").write_text(json.loads(output(selvedge, "directory", "create", "corp", "--json"))["token"])
    return f'url = "https://{web}"\npin = "{pin}"\ntoken_file = "token"\n'


def start_slapd(servers, slapd, users):
    """Returns the table `[ldap]`."""
    certificate = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 2"
    output(*f"{certificate} -subj /CN=ca -keyout ca.key -out ca.pem".split())
    output(*f"""{certificate} -subj /CN=ldap -keyout ldap.key -out ldap.pem -CA ca.pem -CAkey ca.key
        -addext basicConstraints=CA:FALSE -addext subjectAltName=IP:127.0.0.1""".split())
    root = Path(slapd).parent / "root"
    Path("password").write_text("benchmark")
    Path("slapd.conf").write_text(f"""
include "{root}/etc/ldap/schema/core.schema"
include "{root}/etc/ldap/schema/cosine.schema"
include "{root}/etc/ldap/schema/inetorgperson.schema"
modulepath "{root}/usr/lib/ldap"
moduleload back_mdb
TLSCertificateFile ldap.pem
TLSCertificateKeyFile ldap.key
database mdb
directory .
maxsize {4 << 30}
suffix {BASE}
rootdn cn=admin,{BASE}
rootpw benchmark
""")
    with open("data.ldif", "w") as file:
        file.writelines(entries(users))
    output(slapd, "-T", "add", "-q", "-f", "slapd.conf", "-l", "data.ldif")
    url = f"ldaps://{free_address()}"
    start(servers, [slapd, "-f", "slapd.conf", "-d", "none", "-h", url], "slapd starting")
    return f"""[ldap]
url = "{url}"
ca = "ca.pem"
bind_dn = "cn=admin,{BASE}"
password_file = "password"
base = "{BASE}"
"""


def entries(users):
    """Each user is in a team and, through nesting, in a division and in `staff`."""
    yield f"dn: {BASE}\nobjectClass: domain\ndc: test\n\n"
    for number in range(users):
        yield (f"dn: uid=user{number},{BASE}\nobjectClass: inetOrgPerson\nuid: user{number}\ncn: Ann Lee {number}\n"
               f"givenName: Ann\nsn: Lee {number}\nmail: user{number}@test.example\ntitle: Engineer\n\n")
    members = [f"uid=user{number}" for number in range(users)]
    for level, size in {"team": TEAM_USERS, "division": 25, "staff": users}.items():
        groups = {f"{level}{at // size}": members[at:at + size] for at in range(0, len(members), size)}
        for name, group in groups.items():
            lines = "".join(f"member: {member},{BASE}\n" for member in group)
            yield f"dn: cn={name},{BASE}\nobjectClass: groupOfNames\ncn: {name}\n{lines}\n"
        members = [f"cn={name}" for name in groups]


def measure(label, args, ops):
    before = log_writes(ops)
    started = time.monotonic()
    command = [args.selvedge, "directory", "sync", "--config=sync.toml", "--once", "--json"]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as process:
        report = process.stdout.read()
        _, status, usage = os.wait4(process.pid, 0)
    if status or json.loads(report)["users"] != args.users:
        sys.exit(f"the sync failed: {report}")
    run = {
        "wall_s": round(time.monotonic() - started, 1),
        "cpu_s": round(usage.ru_utime + usage.ru_stime, 1),
        "peak_mib": usage.ru_maxrss // 1024,
        "changed": json.loads(report)["changed"],
        "log_writes": log_writes(ops) - before,
    }
    print(label, json.dumps(run), flush=True)
    return run


def log_writes(ops):
    """Counts proposed commands. The log's position would include the clock ticks of an idle leader."""
    with contextlib.closing(http.client.HTTPConnection(ops, timeout=60)) as connection:
        connection.request("GET", "/metrics")
        metrics = connection.getresponse().read().decode()
    counts = re.findall(r"^selvedge_cluster_proposals_total\S* (\d+)$", metrics, re.MULTILINE)
    if not counts:
        sys.exit("the broker reports no proposals")
    return sum(map(int, counts))


def start(servers, command, ready):
    """Starts a server, and returns the first match of `ready` in its output."""
    log = Path(f"{Path(command[0]).name}.log")
    with log.open("w") as file:
        process = servers.enter_context(subprocess.Popen(command, stdout=file, stderr=file))
    servers.callback(process.kill)
    deadline = time.monotonic() + 120
    while not (match := re.search(ready, log.read_text())):
        if process.poll() is not None or time.monotonic() > deadline:
            sys.exit(f"{command[0]} did not start:\n{log.read_text()}")
        time.sleep(0.1)
    return match[0]


def output(*command):
    result = subprocess.run(command, capture_output=True, text=True)
    if result.returncode:
        sys.exit(f"{' '.join(command[:3])} failed: {result.stderr}")
    return result.stdout


def free_address():
    with socket.create_server(("127.0.0.1", 0)) as listener:
        return f"127.0.0.1:{listener.getsockname()[1]}"


if __name__ == "__main__":
    main()
