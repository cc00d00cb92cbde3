"""Regions of three nodes, by default one, with settings of the test's choice, and their command line."""

import json
import subprocess

from support.meridian import get, until
from support.servers import REGIONS, servers_of


class Region:
    def __init__(self, program, folder, held, settings, partitions=2, regions=REGIONS[:1]):
        folder.mkdir()
        self.program, self.folder = program, folder
        servers, self.endpoint = servers_of(folder, regions=regions, partitions=partitions)
        self.nodes, self.servers = servers[:-1], servers
        for node in self.nodes:
            with open(f"{node.path}.toml", "a") as file:
                file.write(settings)
        for server in servers:
            held.callback(server.stop)
            server.start(program)
        until(
            "the cluster is initialized",
            lambda: self.run("cluster", "init", "--nodes", len(self.nodes)).returncode == 0,
        )
        for server in servers:
            until(f"{server.path} is ready", server.is_ready)

    def run(self, *words):
        """Runs `meridian admin`."""
        tail = ["--cluster", f"{self.folder}/cluster.json", "--output", "json"]
        return subprocess.run(
            [self.program, "admin", *map(str, words), *tail], text=True, capture_output=True
        )

    def admin(self, *words):
        done = self.run(*words)
        assert done.returncode == 0, done
        return json.loads(done.stdout)

    def metrics(self):
        return get(f"{self.nodes[0].admin}/metrics")

    def kill(self):
        for server in self.servers:
            server.process.kill()
            server.process.wait()
