"""The administration machine: a topology file, its rendered directory, and the playbooks."""

import base64
import contextlib
import dataclasses
import json
import os
import pathlib
import re
import subprocess
import time
from collections.abc import Iterator
from typing import Any

from deploy.ansible.support.hosts import Hosts, data_center
from support.drills.deployment import add_access_key
from support.drills.handle import Cluster
from support.meridian import ROOT

PLAYBOOKS = ROOT / "deploy/ansible"
REGIONS = ("us-east-1", "eu-west-1", "ap-northeast-1")
ROUTER = "10.1.0.10"
TIMEOUT_S = 30 * 60
RECAP = re.compile(r"^(\S+) +: ok=\d+ +changed=(\d+)", re.M)


@dataclasses.dataclass
class Run:
    output: str
    # The hosts on which a task reported a change.
    changed: set[str]


class Operator:
    """Tests edit `regions`, `routers`, `settings` and `router_settings`, and then call `render`."""

    def __init__(self, program: str, ansible_bin: pathlib.Path, hosts: Hosts) -> None:
        self.program, self.ansible_bin, self.hosts, self.folder = program, ansible_bin, hosts, hosts.folder
        self.rendered = self.folder / "prod"
        self.regions: dict[str, list[dict[str, Any]]] = {}
        self.routers: list[dict[str, Any]] = []
        self.settings: dict[str, Any] = {"allow_faults": True, "partitions": 2}
        self.router_settings: dict[str, Any] = {}
        self.credentials: tuple[str, ...] = ()
        self.runs = 0
        # The hosts share this machine's clock, which need not be synchronized.
        self.variables: dict[str, Any] = {"meridian_program": program, "meridian_require_ntp": False}

    @property
    def nodes(self) -> list[str]:
        return [node["address"] for nodes in self.regions.values() for node in nodes]

    def render(self, *options: str, program: str | None = None) -> None:
        def inline(hosts: list[dict[str, Any]]) -> str:
            tables = (
                ", ".join(f"{name} = {json.dumps(value)}" for name, value in one.items()) for one in hosts
            )
            return "[\n" + "".join(f"  {{ {table} }},\n" for table in tables) + "]"

        lines = ['name = "prod"', 'archive = "/mnt/shared/archive"', f"routers = {inline(self.routers)}"]
        for header, settings in ("node_settings", self.settings), ("router_settings", self.router_settings):
            lines += [f"[{header}]", *(f"{name} = {json.dumps(value)}" for name, value in settings.items())]
        for name, nodes in self.regions.items():
            lines += ["[[regions]]", f'name = "{name}"', f"nodes = {inline(nodes)}"]
        topology = self.folder / "topology.toml"
        topology.write_text("\n".join(lines) + "\n")
        command = [program or self.program, "deploy", "render", topology, "--out", self.rendered, *options]
        subprocess.run(command, check=True, stdout=subprocess.DEVNULL)

    def ansible(self, tool: str, *words: object) -> tuple[int, str]:
        """Runs a program of Ansible on the inventory, and checks that its output contains no secret."""
        self.runs += 1
        home = self.folder / "ansible"
        environment = {name: value for name, value in os.environ.items() if not name.startswith("ANSIBLE_")}
        environment |= {
            "ANSIBLE_HOME": str(home),
            "ANSIBLE_SSH_CONTROL_PATH_DIR": str(home / "ssh"),
            "ANSIBLE_REMOTE_TMP": str(home / "remote"),
            "ANSIBLE_SSH_COMMON_ARGS": f"-F {self.folder}/ssh/config",
            "ANSIBLE_PYTHON_INTERPRETER": "auto_silent",
            "ANSIBLE_FORKS": "12",
            "ANSIBLE_TIMEOUT": "30",
            "LC_ALL": "C.UTF-8",
        }
        log = self.folder / f"ansible-{self.runs:02}.log"
        command = [self.ansible_bin / tool, "-i", self.rendered / "inventory.yaml", *map(str, words)]
        with open(log, "w") as file:
            pipes = {"stdin": subprocess.DEVNULL, "stdout": file, "stderr": file}
            status = subprocess.run(
                command, cwd=self.folder, env=environment, timeout=TIMEOUT_S, **pipes
            ).returncode
        output = log.read_text()
        for name, text in self.secrets():
            assert text not in output, f"{log} contains {name}"
        return status, output

    def secrets(self) -> Iterator[tuple[pathlib.Path, str]]:
        """The lines of every secret file, and the beginning of its base64 encoding."""
        for file in (*self.rendered.glob("secrets/*"), *self.rendered.glob("hosts/*/*.key")):
            if file.suffix != ".crt":
                yield from ((file, line) for line in file.read_text().split() if len(line) > 30)
                yield file, base64.b64encode(file.read_bytes()).decode()[:120]

    def attempt(self, playbook: str, *options: str, **variables: object) -> tuple[int, Run]:
        started = time.monotonic()
        extra = json.dumps(self.variables | variables, default=str)
        status, output = self.ansible(
            "ansible-playbook", PLAYBOOKS / playbook, "--diff", "-e", extra, *options
        )
        changed = {host for host, count in RECAP.findall(output) if int(count)}
        seconds = time.monotonic() - started
        print(f"{playbook:<24} exit {status}  {seconds:4.0f} s  {len(changed)} hosts changed", flush=True)
        return status, Run(output, changed)

    def play(self, playbook: str, *options: str, **variables: object) -> Run:
        status, run = self.attempt(playbook, *options, **variables)
        assert status == 0, f"{playbook} failed:\n{run.output[-4000:]}"
        return run

    def refused(self, playbook: str, reason: str, *options: str, **variables: object) -> Run:
        """The playbook must fail with the reason, and leave every host as it was."""
        before = self.host_states()
        status, run = self.attempt(playbook, *options, **variables)
        assert status != 0 and reason in run.output, f"{playbook} lacks {reason!r}:\n{run.output[-4000:]}"
        assert self.host_states() == before
        return run

    def expect_no_change(self, playbook: str, *options: str, **variables: object) -> None:
        before = self.host_states()
        assert self.play(playbook, *options, **variables).changed == set()
        assert self.host_states() == before

    def host_states(self) -> dict[str, str]:
        """The files and processes of each running host, read without Ansible."""
        script = (
            "find /etc/meridian /etc/systemd/system /usr/bin/meridian /usr/local/bin ! -type d"
            " -printf '%p %i %C@\\n' 2>/dev/null | sort; systemctl show -p MainPID meridian meridian-router"
        )
        return {address: host.run(script) for address, host in self.hosts.items() if host.process}

    def pids(self, unit: str = "meridian") -> dict[str, str]:
        addresses = self.nodes if unit == "meridian" else [router["address"] for router in self.routers]
        return {one: self.hosts[one].run(f"systemctl show --value -p MainPID {unit}") for one in addresses}

    @property
    def cluster(self) -> Cluster:
        """The cluster according to the latest `cluster.json`."""
        secrets = self.rendered / "secrets"
        files = secrets / "cluster.secret", secrets / "ca.crt"
        file = self.rendered / "cluster.json"
        return Cluster(self.program, self.folder, file, "false", "false", "false", *files, *self.credentials)

    def prepare_application(self) -> None:
        """Creates an access key, and a table with a replica in every region."""
        cluster = self.cluster
        add_access_key(cluster)
        self.credentials = cluster.key_id, cluster.secret_key
        cluster.create_table()

    def members(self) -> dict[int, dict[str, Any]]:
        """The nodes that were not removed. Raises `OSError` unless the cluster is healthy."""
        nodes = self.cluster.admin("status", "--check")["nodes"]
        return {node["id"]: node for node in nodes if node["state"] != "Removed"}


@contextlib.contextmanager
def operating(
    program: str, ansible_bin: pathlib.Path, folder: pathlib.Path, regions: int, nodes: int
) -> Iterator[Operator]:
    """Empty hosts for so many regions of so many nodes and for a router, and their topology."""
    with data_center(folder, len(REGIONS)) as hosts:
        operator = Operator(program, ansible_bin, hosts)
        operator.routers = [{"address": ROUTER}]
        for number, name in enumerate(REGIONS[:regions], 1):
            zones = enumerate("abcdef"[:nodes], 11)
            operator.regions[name] = [
                {"address": f"10.{number}.0.{host}", "zone": zone} for host, zone in zones
            ]
        hosts.boot(ROUTER, *operator.nodes)
        yield operator
