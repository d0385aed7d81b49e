#!/usr/bin/env python3
"""Stands in for `docker compose`: runs the services that the real `docker compose config` describes under crun.

It fails on a setting that it does not know. It never restarts a container, so that a crash fails the test.
"""

import getopt
import ipaddress
import json
import os
import shutil
import subprocess
import sys
import time
import zlib
from pathlib import Path

ENGINE = Path(os.environ["engine"])
BUNDLE = Path(os.environ["bundle"])
CRUN = ["crun", "--cgroup-manager=disabled", "--root=/run/crun"]
KNOWN = """build cap_add cap_drop command devices entrypoint environment healthcheck hostname image networks ports profiles
    network_mode pull_policy read_only restart security_opt stop_grace_period sysctls tmpfs user volumes""".split()


def run(*words, **options):
    return subprocess.run([str(word) for word in words], check=True, text=True, **options)


def bind(source, target, read_only):
    return {"type": "bind", "source": str(source), "destination": target, "options": ["bind", "ro" if read_only else "rw"]}


class Project:
    def __init__(self, options):
        model = json.loads(run("docker-compose", *options, "config", "--format=json", stdout=subprocess.PIPE).stdout)
        self.name = model["name"]
        number = zlib.crc32(self.name.encode()) % 256
        pools = model.get("networks", {}).get("default", {}).get("ipam", {}).get("config", [{"subnet": f"172.18.{number}.0/24"}])
        self.network = ipaddress.ip_network(pools[0]["subnet"])
        self.bridge = f"br{number}"
        self.containers = {name: Container(self, name, service) for name, service in model["services"].items()}

    def connect(self):
        if self.bridge + ":" not in Path("/proc/net/dev").read_text():
            run("ip", "link", "add", self.bridge, "address", "02:00:00:00:00:01", "up", "type", "bridge")
        run("ip", "address", "replace", f"{self.network[1]}/{self.network.prefixlen}", "dev", self.bridge)


class Container:
    def __init__(self, project, name, service):
        assert set(service) <= set(KNOWN), set(service) - set(KNOWN)
        self.project = project
        self.service = service
        self.id = f"{project.name}-{name}"
        self.dir = ENGINE / self.id
        self.address = project.network[2 + zlib.crc32(name.encode()) % 250]
        self.names = [name, *(service.get("networks", {}).get("default") or {}).get("aliases", [])]
        self.rootfs = (BUNDLE / ("built" if "build" in service else "rootfs")).resolve()

    def up(self):
        if self.pid() and json.loads((self.dir / "service.json").read_text()) == self.service:
            return
        self.stop("TERM")
        self.create(self.service["command"])
        with (self.dir / "log").open("a") as log:
            run(*CRUN, "run", "--detach", "--bundle", self.dir, self.id, stdin=subprocess.DEVNULL, stdout=log, stderr=log)
        self.publish(self.service.get("ports", []))

    def wait(self):
        deadline = time.monotonic() + 120
        while self.execute(self.service["healthcheck"]["test"][1:], capture_output=True):
            if not self.pid() or time.monotonic() > deadline:
                sys.exit(f"{self.id} is unhealthy:\n{(self.dir / 'log').read_text()[-3000:]}")
            time.sleep(0.5)

    def stop(self, signal):
        deadline = time.monotonic() + int(self.service["stop_grace_period"].removesuffix("s"))
        if self.pid():
            run(*CRUN, "kill", self.id, signal)
        while self.pid():
            assert time.monotonic() < deadline, f"{self.id} did not stop in time"
            time.sleep(0.1)
        run(*CRUN, "delete", "--force", self.id)
        self.publish([])

    def pid(self):
        state = json.loads(subprocess.run([*CRUN, "state", self.id], capture_output=True).stdout or "{}")
        return state["pid"] if state.get("status") == "running" else None

    def execute(self, words, **options):
        process = json.loads((self.dir / "config.json").read_text())["process"]
        path = self.dir / f"exec-{os.getpid()}.json"
        path.write_text(json.dumps({**process, "args": words}))
        return subprocess.run([*CRUN, "exec", "--process", path, self.id], **options).returncode

    def create(self, command, mounts=()):
        self.dir.mkdir(exist_ok=True)
        service = self.service
        spec = json.loads((BUNDLE / "config.json").read_text())
        process = spec["process"]
        process["args"] += command
        if "build" in service:
            process.update(user={"uid": 0, "gid": 0}, cwd="/", env=["PATH=/usr/sbin:/usr/bin"])
        process["env"] += [f"{name}={value}" for name, value in service.get("environment", {}).items() if value is not None]
        capabilities = ["CAP_" + name for name in service.get("cap_add", [])]
        process.update(terminal=False, rlimits=[], capabilities=dict.fromkeys(["bounding", "effective", "permitted"], capabilities))
        if "user" in service:
            process["user"] = dict(zip(["uid", "gid"], map(int, service["user"].split(":")), strict=True))
        spec["hostname"] = service.get("hostname", os.urandom(6).hex())
        spec["root"] = {"path": str(self.rootfs), "readonly": service.get("read_only", False)}
        spec["mounts"] = [mount for mount in spec["mounts"] if not mount["destination"].startswith(("/var", "/sys/fs"))]
        spec["mounts"] += [*self.mounts(), *mounts]
        namespaces = [{"type": kind} for kind in ["pid", "ipc", "uts", "mount"]]
        if service.get("network_mode") != "host":
            namespaces.append({"type": "network", "path": self.connect()})
        spec["linux"].update(namespaces=namespaces, sysctl=service.get("sysctls", {}))
        del spec["linux"]["resources"]
        (self.dir / "config.json").write_text(json.dumps(spec))
        (self.dir / "service.json").write_text(json.dumps(service))

    def mounts(self):
        hosts = [f"{other.address} {' '.join(other.names)}\n" for other in self.project.containers.values()]
        (self.dir / "hosts").write_text("".join(["127.0.0.1 localhost\n", *hosts]))
        shutil.copy("/etc/resolv.conf", self.dir)
        for name in ["hosts", "resolv.conf"]:
            yield bind(self.dir / name, f"/etc/{name}", self.service.get("read_only"))
        yield bind(os.environ["SSL_CERT_FILE"], "/etc/ssl/certs/ca-certificates.crt", True)
        for target, *options in (entry.split(":") for entry in self.service["tmpfs"]):
            yield {"type": "tmpfs", "source": "tmpfs", "destination": target, "options": options}
        for device in self.service.get("devices", []):
            yield bind(device["source"], device["target"], False)
        for volume in self.service["volumes"]:
            source = volume["source"]
            if volume["type"] == "volume":
                source = ENGINE / f"{self.project.name}_{source}"
                if "build" in self.service:
                    source.mkdir(exist_ok=True)
                if not source.exists():
                    run("cp", "--archive", f"{self.rootfs}{volume['target']}", source)
            yield bind(source, volume["target"], volume.get("read_only"))

    def connect(self):
        """Returns the path of a network namespace on the project's bridge."""
        self.project.connect()
        network = self.project.network
        path = f"/run/netns/{self.id}"
        if not Path(path).exists():
            run("ip", "netns", "add", self.id)
            run("ip", "link", "add", "master", self.project.bridge, "up", "type", "veth", "peer", "eth0", "netns", self.id)
        commands = f"""link set lo up
            link set eth0 up
            address flush dev eth0
            address add {self.address}/{network.prefixlen} dev eth0
            route replace default via {network[1]}"""
        run("nsenter", f"--net={path}", "ip", "-batch", "-", input=commands)
        return path

    def publish(self, ports):
        # One address wins over all addresses, so that it can stand for another server.
        priority = -110 if any("host_ip" in port for port in ports) else -100
        rules = ""
        for port in ports:
            address = f"ip daddr {port['host_ip']}" if "host_ip" in port else "fib daddr type local"
            rules += f"{address} tcp dport {port['published']} dnat to {self.address}:{port['target']};"
        table = f"""table ip {self.id}
            delete table ip {self.id}
            table ip {self.id} {{
                chain incoming {{ type nat hook prerouting priority {priority}; {rules} }}
                chain outgoing {{ type nat hook output priority {priority}; {rules} }}
                chain hairpin {{
                    type nat hook postrouting priority 100
                    ct status dnat ip saddr {{ 127.0.0.0/8, {self.project.network} }} masquerade
                }}
            }}
            """
        run("nft", "--file", "-", input=table)


def main(words):
    options, (verb, *words) = getopt.getopt(words, "f:", ["profile="])
    options = [word for pair in options for word in pair]
    if verb == "config":
        return subprocess.run(["docker-compose", *options, verb, *words]).returncode
    project = Project(options)
    flags, words = getopt.getopt(words, "v:" if verb == "run" else "dTv", ["wait", "rm", "no-log-prefix"])
    flags = dict(flags)
    if verb == "exec":
        return project.containers[words[0]].execute(words[1:])
    if verb == "run":
        container = project.containers[words[0]]
        container.create(words[1:], [bind(*flags["-v"].split(":"))] if "-v" in flags else [])
        return subprocess.run([*CRUN, "run", "--bundle", container.dir, container.id]).returncode
    if verb == "cp":
        name, path = words[0].split(":")
        return run("cp", "-r", f"/proc/{project.containers[name].pid()}/root{path}", words[1]).returncode
    assert verb in ("up", "logs", "stop", "kill", "restart", "down"), verb
    containers = [project.containers[name] for name in words or project.containers]
    for container in containers:
        if verb == "logs":
            print((container.dir / "log").read_text(), end="")
        elif verb != "up":
            container.stop("KILL" if verb == "kill" else "TERM")
        if verb in ("up", "restart"):
            container.up()
    if "--wait" in flags:
        for container in containers:
            container.wait()
    if "-v" in flags:
        for volume in ENGINE.glob(f"{project.name}_*"):
            shutil.rmtree(volume)
    return 0


assert sys.argv[1] == "compose"
sys.exit(main(sys.argv[2:]))
