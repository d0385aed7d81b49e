"""Checks the templates and units in deploy/, and their how-to pages, against each other and against the binary.

Run it with `$(scripts/tool deploy-checks) e2e/tests/deploy.py PATH_TO_SELVEDGE`. Prints what is wrong, and exits with 1
if anything is. It needs no network, and it parses the templates' scripts but never runs them.
"""

import dataclasses
import functools
import re
import subprocess
import sys
import tempfile
import tomllib
from pathlib import Path

import cfnlint.api
import hcl2
import yaml
from cfnlint.decode import cfn_yaml

ROOT = Path(__file__).resolve().parents[2]
DEPLOY = ROOT / "deploy"
PAGES = sorted(ROOT.glob("docs/how-to/deploy-*.md"))
# The name of each role's AWS templates.
STACKS = {"gateway": "gateway", "connector": "connectors"}
DNS_PORT = 53

# Values for the placeholders in user data, by their Terraform names.
SAMPLES = {
    "region": "eu-central-1",
    "binary_url": "https://downloads.example.com/selvedge",
    "binary_sha256": "0" * 64,
    "broker_host": "fra-1.brokers.example.com",
    "broker_web_port": "8443",
    "key_secret_arn": "arn:aws:secretsmanager:eu-central-1:111122223333:secret:key-AbCdEf",
    "allow": ["10.20.0.0/24:8080", "10.30.0.0/16"],
    "route_table_ids": ["rtb-01", "rtb-02"],
    "pool": "100.127.0.0/16",
    "internet_egress": "true",
    "side": "A",
    "interface_a": "eni-0a",
    "interface_b": "eni-0b",
    "address_a": "10.0.0.20",
    "address_b": "10.0.1.20",
}
CLOUDFORMATION_NAMES = {
    "AWS::Region": "region",
    "InterfaceA.PrimaryPrivateIpAddress": "address_a",
    "InterfaceB.PrimaryPrivateIpAddress": "address_b",
}
# Values for the shell variables in a configuration that user data writes.
SHELL_SAMPLES = {"device": "ens5", "peer": "10.0.1.20", "own_interface": "eni-0a",
                 "destinations": '"100.127.0.0/16", "0.0.0.0/0"'}

PLACEHOLDER = re.compile(r"\$\{([^}]+)\}")
HEREDOC = re.compile(r"^cat >(\S+) <<('?)EOF\2\n(.*?)^EOF$", re.M | re.S)
# `selvedge` as a program, not as the name of a user or as part of another name. The update unit calls it `$p`.
COMMAND = re.compile(r"(?:(?:^ *|`|/bin/)selvedge|exec \$\$p) ([a-z][^\n`|;]*?)(?='?(?:[`|;]|$))", re.M)

problems = []


def expect(condition, where, message):
    if not condition:
        problems.append(f"{where}: {message}")


def expect_same(left, right, where, what):
    expect(set(left) == set(right), where, f"{what} differ in {sorted(map(str, set(left) ^ set(right)))}")


def relative(path):
    return str(path.relative_to(ROOT))


def snake(name):
    return re.sub(r"(?<!^)(?=[A-Z])", "_", name).lower()


def run(*command, text=""):
    return subprocess.run(command, input=text, capture_output=True, text=True, timeout=15, check=False)


def nodes(value):
    """Yields every mapping in a parsed document."""
    if isinstance(value, dict):
        yield value
        value = list(value.values())
    if isinstance(value, list):
        for item in value:
            yield from nodes(item)


@dataclasses.dataclass
class Machine:
    """What a template puts on a machine."""

    where: str
    files: dict
    script: str


@dataclasses.dataclass
class Stack:
    """One AWS template, in terms that CloudFormation and Terraform share."""

    machine: Machine
    defaults: dict
    outputs: set
    # (direction, first port, last port, whether the other side is any address)
    rules: set
    resolver_ports: list
    actions: set
    metadata_tokens: list
    source_checks: list


def from_user_data(where, script):
    files = {}
    for path, quoted, text in HEREDOC.findall(script):
        files[path] = text if quoted else re.sub(r"\$(\w+)", lambda name: SHELL_SAMPLES[name[1]], text)
    return Machine(where, files, script)


def load_cloudformation(role):
    path = DEPLOY / f"aws/cloudformation/{STACKS[role]}.yaml"
    where, text = relative(path), path.read_text()
    # The linter also reports parameters that are used but not declared.
    for match in cfnlint.api.lint(text):
        expect(False, where, f"cfn-lint: {match}")
    template = cfn_yaml.loads(text)
    for name in template["Parameters"]:
        expect(re.search(rf"!Ref {name}\b|\$\{{{name}\}}", text) or f'"{name[:-1]}${{Side}}"' in text, where,
               f"parameter `{name}` is not used")

    everything = list(nodes(template["Resources"]))
    [(script, joined)] = [node["UserData"]["Fn::Base64"]["Fn::Sub"] for node in everything if "UserData" in node]

    def sample(match):
        if match[1] in joined:
            separator, items = joined[match[1]]["Fn::Join"]
            return separator.join(SAMPLES[snake(items["Ref"])])
        return SAMPLES[CLOUDFORMATION_NAMES.get(match[1]) or snake(match[1])]

    rules = set()
    for direction in ("ingress", "egress"):
        key = f"SecurityGroup{direction.title()}"
        holders = [node.get(key) for node in everything]
        holders += [node for node in everything if node.get("Type") == f"AWS::EC2::{key}"]
        for rule in (node for node in nodes(holders) if "IpProtocol" in node):
            # The brokers' ports are parameters, or 443.
            ports = [port if isinstance(port, int) and port != 443 else "brokers"
                     for port in (rule.get("FromPort", -1), rule.get("ToPort", -1))]
            rules.add((direction, *ports, rule.get("CidrIp") == "0.0.0.0/0" or "CidrIpv6" in rule))

    def values(key):
        return [node[key] for node in everything if key in node]

    return Stack(
        machine=from_user_data(where, PLACEHOLDER.sub(sample, script)),
        defaults={snake(name): str(body.get("Default")).lower() for name, body in template["Parameters"].items()},
        outputs={snake(name) for name in template["Outputs"]},
        rules=rules,
        resolver_ports=[int(target["Port"]) for targets in values("TargetIps") for target in targets],
        actions={str(action) for action in values("Action")},
        metadata_tokens=values("HttpTokens"),
        source_checks=values("SourceDestCheck"),
    )


def load_terraform(role):
    directory = DEPLOY / "aws/terraform" / STACKS[role]
    where, paths = relative(directory), sorted(directory.glob("*.tf"))
    text = "\n".join(path.read_text() for path in paths)
    plain = hcl2.SerializationOptions(with_comments=False, explicit_blocks=False, strip_string_quotes=True)
    documents = [hcl2.loads(path.read_text(), serialization_options=plain) for path in paths]

    def blocks(kind):
        return [item for document in documents for block in document.get(kind, []) for item in block.items()]

    variables = dict(blocks("variable"))
    # A variable's own validation does not count as a use.
    uses = str([blocks(kind) for kind in ("resource", "data", "locals", "output")])
    expect_same(variables, re.findall(r"\bvar\.(\w+)", uses), where, "declared and used variables")

    script = (directory / "user-data.sh.tftpl").read_text()
    [arguments] = re.findall(r'templatefile\("\$\{path.module\}/user-data.sh.tftpl", \{\n(.*?)\n *\}\)', text, re.S)
    arguments = dict(re.findall(r"^ *(\w+) *= (.*)$", arguments, re.M))
    expect_same(arguments, PLACEHOLDER.findall(script), where, "passed and used values of user-data.sh.tftpl")

    def sample(match):
        argument = arguments.get(match[1], "")
        if join := re.fullmatch(r'join\("(.*)", var\.(\w+)\)', argument):
            return join[1].replace('\\"', '"').join(SAMPLES[join[2]])
        return SAMPLES[argument[4:] if argument.startswith("var.") else match[1]]

    rules = set()
    for kind, named in blocks("resource"):
        for body in named.values():
            if match := re.fullmatch(r"aws_vpc_security_group_(\w+)_rule", kind):
                ports = [port if isinstance(port, int) else "brokers"
                         for port in (body.get("from_port", -1), body.get("to_port", -1))]
                rules.add((match[1], *ports, body.get("cidr_ipv4") == "0.0.0.0/0" or "cidr_ipv6" in body))
            expect(kind != "aws_security_group_rule" and not {"ingress", "egress"} & set(body), where,
                   "write rules as aws_vpc_security_group_*_rule, the form that is checked")

    def values(key):
        return [node[key] for node in nodes(documents) if key in node]

    return Stack(
        machine=from_user_data(where, PLACEHOLDER.sub(sample, script)),
        defaults={name: str(body.get("default")).lower() for name, body in variables.items()},
        outputs=set(dict(blocks("output"))),
        rules=rules,
        resolver_ports=[target["port"] for targets in values("target_ip") for target in targets],
        actions=set(re.findall(r'\bAction *= "?([^"\n]+)', text)),
        metadata_tokens=values("http_tokens"),
        source_checks=values("source_dest_check"),
    )


def load_cloud_init(role):
    path = DEPLOY / f"cloud-init/{role}.yaml"
    where, text = relative(path), path.read_text()
    expect(text.startswith("#cloud-config\n"), where, "the first line must be `#cloud-config`")
    document = yaml.safe_load(text)
    files = {file["path"]: file["content"] for file in document["write_files"]}
    programs = [file["path"] for file in document["write_files"] if file["permissions"] == "0755"]
    for program, *_ in document["runcmd"]:
        expect(program in programs, where, f"runcmd runs {program}, which is not written as an executable")
    script = "\n".join(files[program] for program in programs)
    if role == "gateway":
        expect(re.search(r"install .* iproute2 nftables", script), where, "nftables or iproute2 is not installed")
    expect_same(re.findall(r"^(\w+)=", files["/etc/selvedge/install.env"], re.M), re.findall(r"\$([A-Z]\w+)", script),
                where, "declared and used variables of install.env")
    return Machine(where, files, script)


@functools.cache
def help_text(binary, *words):
    return run(binary, *words, "--help").stdout


def check_commands(binary, where, text):
    commands = COMMAND.findall(text.replace("\\\n", " "))
    expect(commands, where, "no selvedge command found")
    for command in commands:
        path = []
        for word in command.split():
            if word.startswith("-") or (path and "\nCommands:\n" not in help_text(binary, *path)):
                break
            # Asks the binary, because help omits synonyms.
            if not help_text(binary, *path, word):
                expect(False, where, f"`selvedge {' '.join([*path, word])}` is not a command")
                command = ""
                break
            path.append(word)
        usage = help_text(binary, *path)
        flags = re.findall(r"^ {2,6}(?:(-\w), )?(--[\w-]+)", usage, re.M)
        for flag in re.findall(r"(?<= )--?[a-z][\w-]*", command):
            expect(any(flag in names for names in flags), where, f"`selvedge {' '.join(path)}` has no flag {flag}")
        for kind in re.findall(r"--kind (\w+)", command):
            expect(f"`{kind}`" in usage, where, f"`selvedge {' '.join(path)}` has no kind `{kind}`")


def check_machine(binary, role, machine):
    """Checks one machine's files against the unit and the binary, and returns its configuration."""
    where, files, script = machine.where, machine.files, machine.script
    name = f"selvedge-{role}.service"
    unit = (DEPLOY / "systemd" / name).read_text()
    expect(files.get(f"/etc/systemd/system/{name}") == unit, where, f"the unit differs from deploy/systemd/{name}")
    settings = dict(re.findall(r"^(\w+)=(.*)$", unit, re.M))
    program, *_, config_path = settings["ExecStart"].split()
    state = f"/var/lib/{settings['StateDirectory']}"
    config = tomllib.loads(files[config_path])

    for pattern, wanted, what in [
        (r'install -m 0755 "\$download" (\S+)', program, "installed binary"),
        (rf"([\w/]*selvedge) {role} \w+", program, "binary that is run"),
        (r"--config (\S+)", config_path, "configuration file"),
        (r"--state (\S+)", state, "state directory of enrol"),
        (r"install -d -m 0700 .* (\S+)", state, "created state directory"),
        (r"useradd .* (\S+)", settings["User"], "created user"),
        (r"runuser -u (\S+)", settings["User"], "user who enrols"),
        (r"systemctl enable .* (\S+)", name, "enabled service"),
        (r"--secret (\S+)", "-", "argument of --secret"),
    ]:
        found = set(re.findall(pattern, script))
        expect(found == {wanted}, where, f"the {what} is {sorted(found)}, expected {wanted}")
    expect(config["state"] == state, where, f"`state` is not the unit's {state}")
    expect(config["drain_ms"] < int(settings["TimeoutStopSec"]) * 1000, where, "TimeoutStopSec is not above drain_ms")

    for path, text in {"the setup script": script, **files}.items():
        if text.startswith("#!") or path.endswith(".env"):
            result = run("bash", "-n", text=text)
            expect(result.returncode == 0 and not result.stderr, where, f"bash -n on {path}: {result.stderr.strip()}")
    check_commands(binary, where, script)
    expect(not re.search(r"^(?!until ).*(dnf|apt-get|zypper) install", script, re.M), where, "an installation is not retried")

    # The commented-out example of a pair has to be valid too.
    with_pair = re.sub(r"^# (?=\[pair\]|\w+ = )", "", files[config_path], flags=re.M)
    for text in {files[config_path], with_pair}:
        with tempfile.NamedTemporaryFile("w", suffix=".toml") as file:
            file.write(text)
            file.flush()
            result = run(binary, role, "check", "--config", file.name)
        expect(result.returncode == 0, where, f"`selvedge {role} check` failed: {result.stderr.strip()}")
    return config


def check_stack(binary, role, stack):
    where = stack.machine.where
    config = check_machine(binary, role, stack.machine)
    rules = {("egress", "brokers", "brokers", True), ("egress", 0, 65535, role == "gateway")}
    actions = {"sts:AssumeRole", "secretsmanager:GetSecretValue"}
    if role == "gateway":
        health = int(config["health"].rpartition(":")[2])
        rules |= {(way, port, port, False) for way in ("ingress", "egress") for port in (DNS_PORT, health)}
        rules.add(("ingress", 0, 65535, False))
        actions.add("ec2:ReplaceRoute")
        expect(config["pair"]["peer"].endswith(f":{health}"), where, "the peer's port is not the port of `health`")
        expect(config["pair"]["take_over"][0] in stack.machine.files, where, "the take_over program is not written")
        expect(stack.resolver_ports == [DNS_PORT] * 2, where, "the resolver rule needs two targets on port 53")
        expect(set(stack.source_checks) == {False}, where, "the source/destination check must be off")
    expect_same(stack.rules, rules, where, "actual and expected security group rules")
    expect_same(stack.actions, actions, where, "actual and expected IAM actions")
    expect(stack.metadata_tokens == ["required"], where, "IMDSv2 must be required")


def check_aws(binary, role):
    cloudformation, terraform = load_cloudformation(role), load_terraform(role)
    where = f"the two AWS templates of the {role}"
    expect_same(cloudformation.defaults.items(), terraform.defaults.items(), where, "parameters or their defaults")
    expect_same(cloudformation.outputs, terraform.outputs, where, "outputs")
    expect(cloudformation.machine.script == terraform.machine.script, where, "the rendered user data differs")
    check_stack(binary, role, cloudformation)
    check_stack(binary, role, terraform)


def check_cloud_init(binary, role):
    check_machine(binary, role, load_cloud_init(role))


def main():
    if len(sys.argv) != 2 or not Path(sys.argv[1]).is_file():
        sys.exit("usage: deploy.py PATH_TO_SELVEDGE")
    binary = str(Path(sys.argv[1]).resolve())
    for role in STACKS:
        for check in (check_aws, check_cloud_init):
            try:
                check(binary, role)
            except Exception as error:  # Each parser has its own exceptions; the other checks still run.
                expect(False, f"{check.__name__}({role})", f"cannot read a template: {type(error).__name__}: {error}")
    for path in [*sorted(DEPLOY.glob("systemd/*.service")), *PAGES]:
        check_commands(binary, relative(path), path.read_text())
    for problem in dict.fromkeys(problems):
        print(problem)
    sys.exit(1 if problems else 0)


if __name__ == "__main__":
    main()
