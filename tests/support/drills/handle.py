"""A running cluster as its operator sees it, whether it is deployed in namespaces or is a playground."""

import dataclasses
import functools
import json
import os
import pathlib
import ssl
import subprocess
import urllib.error
import urllib.request
from typing import Any

from support.drills.client import Client
from support.drills.network import Network
from support.meridian import until

# The application's table, which has a replica in every region.
TABLE = "orders"


@dataclasses.dataclass
class Cluster:
    program: str
    folder: pathlib.Path
    file: pathlib.Path
    # Shell commands that act on node $NODE_ID: print its pid, kill it with SIGKILL, start it.
    node_pid: str
    stop_node: str
    start_node: str
    secret_file: pathlib.Path | None = None
    authority: pathlib.Path | None = None
    key_id: str = "any"
    secret_key: str = "any"
    # By region: shell commands that drop all its packets, and that let them pass again.
    drop_packets: dict[str, str] = dataclasses.field(default_factory=dict)
    restore_packets: dict[str, str] = dataclasses.field(default_factory=dict)
    # A playground has none.
    network: Network | None = None
    router_pid: int | None = None
    # TOML that precedes the shipped configuration of each router.
    router_settings: str = ""

    @functools.cached_property
    def layout(self) -> dict[str, Any]:
        return json.loads(self.file.read_text())

    @functools.cached_property
    def tls(self) -> ssl.SSLContext | None:
        return ssl.create_default_context(cafile=self.authority) if self.authority else None

    @property
    def regions(self) -> list[str]:
        """The router prefers the first."""
        return [region["name"] for region in self.layout["regions"]]

    def nodes(self, region: str | None = None) -> list[dict[str, Any]]:
        return [n for one in self.layout["regions"] if region in (None, one["name"]) for n in one["nodes"]]

    @property
    def options(self) -> list[str]:
        secret = ["--cluster-secret-file", str(self.secret_file)] if self.secret_file else []
        return ["--cluster", str(self.file), *secret]

    @property
    def environment(self) -> dict[str, str]:
        variables = {name: value for name, value in os.environ.items() if not name.startswith("AWS_")}
        if self.authority:
            variables |= dict.fromkeys(("AWS_CA_BUNDLE", "CURL_CA_BUNDLE"), str(self.authority))
        return variables | {
            "AWS_ACCESS_KEY_ID": self.key_id,
            "AWS_SECRET_ACCESS_KEY": self.secret_key,
            "AWS_DEFAULT_REGION": self.regions[0],
        }

    def run(self, *words: object) -> str:
        """The output of a `meridian` command for this cluster; raises `OSError` if the command fails."""
        command = [self.program, *map(str, words), *self.options]
        done = subprocess.run(command, env=self.environment, capture_output=True, text=True)
        if done.returncode != 0:
            raise OSError(f"{' '.join(command[1:])} exited with {done.returncode}: {done.stderr.strip()}")
        return done.stdout

    def admin(self, *words: object) -> Any:
        return json.loads(self.run("admin", *words, "--output", "json"))

    def shell(self, command: str, node: int | None = None) -> str:
        variables = self.environment | {"NODE_ID": str(node)}
        return subprocess.check_output(["sh", "-c", command], env=variables, text=True)

    def pid(self, node: int) -> int:
        return int(self.shell(self.node_pid, node))

    def get(self, url: str) -> str:
        """The body of a page of an admin listener; raises `OSError` unless the status is 200."""
        headers = {"x-meridian-secret": self.secret_file.read_text().strip()} if self.secret_file else {}
        opener = urllib.request.build_opener(
            urllib.request.ProxyHandler({}), urllib.request.HTTPSHandler(context=self.tls)
        )
        with opener.open(urllib.request.Request(url, headers=headers), timeout=10) as page:
            return page.read().decode()

    def metrics(self, url: str) -> dict[str, float]:
        """The samples at `url`/metrics, by name with labels."""
        lines = [line for line in self.get(f"{url}/metrics").splitlines() if line and line[0] != "#"]
        return {name: float(value) for name, value in (line.rsplit(" ", 1) for line in lines)}

    def client(self, url: str | None = None) -> Client:
        """A client of the router, or of another endpoint."""
        return Client(url or self.layout["router"], self.tls, self.key_id, self.secret_key)

    def create_table(self) -> None:
        self.client().create_table(TABLE, self.regions[1:])

    def wait_until_ready(self, node: dict[str, Any]) -> None:
        until(f"node {node['id']} is ready", lambda: self.get(f"{node['admin']}/health/ready"), 120)

    def router(self) -> dict[str, Any]:
        return json.loads(self.get(f"{self.layout['router_admin']}/admin/router/status"))

    def faults(self, region: str | None = None) -> list[dict[str, Any]]:
        """The faults that the nodes themselves report; a release without injected faults has none."""
        found = []
        for node in self.nodes(region):
            try:
                found += json.loads(self.get(f"{node['admin']}/admin/faults"))["faults"]
            except urllib.error.HTTPError as error:
                if error.code != 404:
                    raise
        return found

    def state(self) -> dict[str, Any]:
        """Everything that a drill must leave as it found it."""
        status, router = self.admin("status"), self.router()
        clients = {region: self.client(self.nodes(region)[0]["endpoint"]) for region in self.regions}
        return {
            "healthy": status["healthy"],
            "problems": status["problems"],
            "regions": {region["name"]: region["state"] for region in status["regions"]},
            "router's region": router["region"],
            "abandoned regions": [region["name"] for region in router["regions"] if region["abandoned"]],
            "tables": {region: one.call("ListTables", {})["TableNames"] for region, one in clients.items()},
            "faults": self.faults(),
        }

    def expect_state(self, expected: dict[str, Any], seconds: float = 60) -> None:
        """Waits until the named parts of `state` are as expected."""
        differences: object = "the cluster does not respond"

        def matches() -> bool:
            nonlocal differences
            state = self.state()
            differences = {name: state[name] for name, value in expected.items() if state[name] != value}
            return not differences

        try:
            until("the cluster is as expected", matches, seconds)
        except AssertionError as timeout:
            raise AssertionError(f"{timeout}: {differences}") from None

    def healthy_state(self) -> dict[str, Any]:
        """Waits until the cluster is healthy and the router uses its preferred region."""
        healthy = {"healthy": True, "router's region": self.regions[0], "abandoned regions": [], "faults": []}
        self.expect_state(healthy, 120)
        return self.state() | healthy | {"problems": []}
