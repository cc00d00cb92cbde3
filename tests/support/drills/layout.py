"""A reference layout that runs from its rendered files, with TLS, access keys and encryption at rest.

Only paths and addresses are replaced: each host 10.x.y.z becomes 127.x.y.z. The hosts keep their ports, so
the test needs its own network namespace.
"""

import contextlib
import json
import re
import shutil
import subprocess

from support import namespaces
from support.drills.handle import Cluster
from support.meridian import ROOT, until

LAYOUTS = ["three-regions", "witness", "standby"]
# The address at which a load balancer can present the routers' certificates.
BALANCER_ADDRESS = "127.0.0.1"


def on_host(folder, text):
    """Replaces the paths of an installation with those of a host's folder."""
    return re.sub(r"/var/lib/meridian[-a-z]*", f"{folder}/state", text.replace("/etc/meridian", str(folder)))


class Host:
    """The machine of a node or router."""

    def __init__(self, program, config, log):
        self.folder, self.address, self.log = config.parent, config.parent.name, log
        self.is_router = config.stem == "router"
        self.command = [program, "router" if self.is_router else "serve", "--config", config]
        self.process = None
        # The second byte of the address is also the group id, by which nftables knows the server's packets.
        self.site = int(self.address.split(".")[1])
        (self.folder / "state").mkdir()
        config.write_text(on_host(self.folder, config.read_text()))

    def start(self):
        """Like `systemctl start`, it does nothing if the server is running."""
        if self.process is None or self.process.poll() is not None:
            with open(self.log, "a") as log:
                # Linux shares the processors between sessions, so each server has its own, as under systemd.
                self.process = subprocess.Popen(
                    self.command, stderr=log, start_new_session=True, group=self.site
                )

    def kill(self):
        self.process.kill()


class Layout:
    """An initialized cluster without tables or access keys. `held` kills its servers."""

    def __init__(self, program, folder, held, name, node_settings="", nodes_max=3):
        assert namespaces.is_inside(), "the layout would use the default ports of this host"
        subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
        self.program, self.folder, self.rendered = program, folder, folder / "prod"
        self.render(name, node_settings, nodes_max)
        self.nodes = json.loads((self.rendered / "state.json").read_text())["nodes"]
        configs = sorted(self.rendered.glob("hosts/*/*.toml"))
        self.hosts = [Host(program, config, folder / f"{config.parent.name}.log") for config in configs]
        for host in self.hosts:
            host.start()
            held.callback(host.kill)
        secrets = self.rendered / "secrets"
        files = secrets / "cluster.secret", secrets / "ca.crt"
        cluster = Cluster(program, folder, self.rendered / "cluster.json", "false", "false", "false", *files)
        self.cluster = cluster
        witness = ["--witness", "witness"] if name == "witness" else []
        cluster.admin("cluster", "init", "--if-needed", "--nodes", len(self.nodes), *witness)
        until("the cluster is healthy", lambda: cluster.admin("status", "--check"), 120)

    def render(self, name, node_settings, nodes_max):
        file = self.folder / "topology.toml"
        subprocess.check_output([self.program, "deploy", "init", "--layout", name, file])
        text = file.read_text().replace('"10.', '"127.').replace("/mnt/archive", str(self.folder / "archive"))
        text = re.sub(r"(?m)^# router_names = .*", f'router_names = ["{BALANCER_ADDRESS}"]', text)
        text = text.replace("[node_settings]\n", f"[node_settings]\npartitions = 2\n{node_settings}\n")
        text = re.sub(rf'(?m)^  {{ address = "[\d.]+\.1[{nodes_max + 1}-9]".*\n', "", text)
        file.write_text(text)
        (self.folder / "archive").mkdir()
        render = [self.program, "deploy", "render", file, "--out", self.rendered]
        subprocess.run(render, check=True, capture_output=True)

    @property
    def regions(self):
        """In the order of failover, with the witness last."""
        return list(dict.fromkeys(node["region"] for node in self.nodes))

    def hosts_of(self, region):
        """The nodes and the router in the region's network."""
        address = next(node["address"] for node in self.nodes if node["region"] == region)
        network = address.rpartition(".")[0]
        return [host for host in self.hosts if host.address.rpartition(".")[0] == network]

    @contextlib.contextmanager
    def broken_link(self, *regions):
        """Drops the packets that the servers of two regions send to each other's addresses."""
        sites = [self.hosts_of(region)[0].site for region in regions]
        rules = "".join(f"meta skgid {a} ip daddr 127.{b}.0.0/16 drop; " for a, b in (sites, sites[::-1]))
        chain = f"chain output {{ type filter hook output priority 0; {rules} }}"
        subprocess.run(["nft", f"table ip link {{ {chain}; }}"], check=True)
        try:
            yield
        finally:
            subprocess.run(["nft", "delete table ip link"], check=True)

    def unit_command(self, drill=None):
        """The arguments of the drill's unit on the last router's host, set up as drill-production.md says.

        `drill` is the variable `DRILL` in `drill.env`.
        """
        etc = [host.folder for host in self.hosts if host.is_router][-1]
        shutil.copy(self.rendered / "cluster.json", etc)
        unit = on_host(etc, (ROOT / "deploy/systemd/meridian-drill.service").read_text())
        default = re.search(r"(?m)^Environment=DRILL=(.*)", unit)[1]
        line = re.search(r"(?m)^ExecStart=\S+ meridian (.*)", unit)[1]
        return line.replace("$DRILL", drill or default).split()
