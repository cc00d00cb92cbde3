"""The harness for new end-to-end tests: `Cluster` runs nodes and a router, and `Load` checks every write.

The configuration files that it writes must stay valid for the previous release, whose binary the upgrade
tests start. Pass a newer setting from the test, in `settings` or `node_settings`.
"""

import contextlib
import itertools
import json
import math
import random
import subprocess
import threading
import time
from typing import NamedTuple

from support import cgroups, cpu
from support.meridian import Failed, call, create_table, free_ports, get, insist, until

NODES = 3
REGIONS = ("r", "s", "t")
TABLE = "notes"
WRITERS = 10
WRITES_PER_S = 100
# The number of writes that `Load.go_on` waits for by default.
WRITES_BETWEEN = 300
INDEX = {
    "AttributeDefinitions": [
        {"AttributeName": "id", "AttributeType": "S"},
        {"AttributeName": "writer", "AttributeType": "S"},
    ],
    "GlobalSecondaryIndexes": [
        {
            "IndexName": "by-writer",
            "KeySchema": [{"AttributeName": "writer", "KeyType": "HASH"}],
            "Projection": {"ProjectionType": "ALL"},
        }
    ],
}


class Server:
    """The configuration, log and process of a node or router. `region` and `endpoint` are for nodes."""

    def __init__(self, kind, path, settings, admin, region=None, endpoint=None):
        self.kind, self.path, self.admin, self.process = kind, path, admin, None
        self.region = region
        self.endpoint = endpoint
        # The words before the program, which must end by executing it.
        self.launcher = []
        with open(f"{path}.toml", "w") as file:
            file.write(settings)

    def start(self, program):
        with open(f"{self.path}.log", "a") as log:
            words = [*self.launcher, program, self.kind, "--config", f"{self.path}.toml"]
            self.process = subprocess.Popen(words, stderr=log)

    def is_ready(self):
        if self.process.poll() is not None:
            with open(f"{self.path}.log") as log:
                last = log.readlines()[-5:]
            raise AssertionError(f"{self.path} ended with {self.process.returncode}: {''.join(last)}")
        return get(f"{self.admin}/health/ready")

    def replace(self, program):
        self.stop()
        self.start(program)
        until(f"{self.path} is ready", self.is_ready)

    def stop(self):
        if self.process:
            self.process.terminate()
            try:
                self.process.wait(timeout=60)
            except subprocess.TimeoutExpired:
                self.process.kill()
                raise AssertionError(f"{self.path} did not end within 60 s") from None


class Load:
    """Writes unique items at a steady rate, and reads acknowledged items back.

    `name` prefixes the keys, so each load on a cluster needs its own. `ask` sends a request; the default
    retries like the AWS SDKs. As a context manager, the load is running when the block begins, and stops
    when it ends. It then fails the test if a request has failed or a read has missed an item.
    """

    def __init__(self, endpoint, name, ask=insist, tables=(), writes_per_s=WRITES_PER_S):
        self.endpoint, self.acknowledged, self.faults, self.slowest_s = endpoint, [], [], 0
        # Each of the other `tables` gets every tenth item too.
        self.ask, self.others = ask, {table: [] for table in tables}
        self.interval_s = WRITERS / writes_per_s
        self.over = threading.Event()
        names = [f"{name}-{n}" for n in range(WRITERS)]
        self.writers = [threading.Thread(target=self.run, args=(n,), daemon=True) for n in names]
        for writer in self.writers:
            writer.start()

    def __enter__(self):
        try:
            self.go_on()
        except BaseException:
            self.stop()
            raise
        return self

    def __exit__(self, error_type, *_):
        self.stop()
        if error_type is None:
            self.check()

    def run(self, writer):
        due = time.monotonic()
        for number in itertools.count():
            due += self.interval_s
            if self.over.wait(max(0, due - time.monotonic())):
                return
            began = time.monotonic()
            try:
                self.write(writer, number)
                self.read()
            except (Failed, OSError) as fault:
                self.faults.append(f"a request failed: {fault}")
            self.slowest_s = max(self.slowest_s, time.monotonic() - began)

    def write(self, writer, number):
        """Every tenth write is a transaction of two."""
        identities = [f"{writer}-{number}"]
        put = {"TableName": TABLE, "Item": {"id": {"S": identities[0]}, "writer": {"S": writer}}}
        if number % 10:
            self.ask(self.endpoint, "PutItem", put)
        else:
            identities.append(f"{writer}-{number}-too")
            second = {**put, "Item": {**put["Item"], "id": {"S": identities[1]}}}
            actions = {"TransactItems": [{"Put": put}, {"Put": second}]}
            token = {"ClientRequestToken": identities[0]}
            self.ask(self.endpoint, "TransactWriteItems", actions | token)
        self.acknowledged += identities
        for table, acknowledged in self.others.items() if number % 10 == 5 else ():
            self.ask(self.endpoint, "PutItem", put | {"TableName": table})
            acknowledged += identities

    def read(self):
        identity = random.choice(self.acknowledged)
        key = {"TableName": TABLE, "Key": {"id": {"S": identity}}, "ConsistentRead": True}
        if "Item" not in self.ask(self.endpoint, "GetItem", key):
            self.faults.append(f"{identity} was acknowledged and is not found")

    def go_on(self, writes=WRITES_BETWEEN):
        """Waits until so many more writes are acknowledged."""
        enough = len(self.acknowledged) + writes
        until("writes go on", lambda: self.check() or len(self.acknowledged) >= enough)

    def check(self):
        if self.faults:
            raise AssertionError(f"{len(self.faults)} faults, the first: {self.faults[:3]}")

    def stop(self):
        self.over.set()
        for writer in self.writers:
            writer.join()

    def end(self):
        self.stop()
        self.check()


def servers_of(
    folder, shared="", regions=REGIONS[:1], partitions=2, node_settings="", router_settings="", size=NODES
):
    """`size` nodes for each region, and a router; `cluster.json` says where they are. All have the `shared`
    settings. `size` can also be a dictionary with a number for each region."""
    sizes = size if isinstance(size, dict) else dict.fromkeys(regions, size)
    homes = [region for region in regions for _ in range(sizes[region])]
    count = len(homes)
    addresses = [f"127.0.0.1:{port}" for port in free_ports(3 * count + 2)]
    clients, admins, peers = (addresses[at : at + count] for at in range(0, 3 * count, count))
    listen, listen_admin = addresses[-2:]
    servers = []
    for at in range(count):
        settings = f"""{shared}
node_id = {at + 1}
region = "{homes[at]}"
zone = "z{at % NODES + 1}"
listen_client = "{clients[at]}"
listen_admin = "{admins[at]}"
listen_peer = "{peers[at]}"
seeds = {json.dumps(peers)}
data_dir = "{folder}/data-{at + 1}"
partitions = {partitions}
{node_settings}
"""
        path = f"{folder}/node-{at + 1}"
        endpoint = f"http://{clients[at]}"
        servers.append(Server("serve", path, settings, f"http://{admins[at]}", homes[at], endpoint))
    nodes = [
        {"id": at + 1, "pid": None, "endpoint": f"http://{client}", "admin": f"http://{admin}"}
        for at, (client, admin) in enumerate(zip(clients, admins, strict=True))
    ]
    settings, listed = f'{shared}\nlisten = "{listen}"\nlisten_admin = "{listen_admin}"\n', []
    settings += f"{router_settings}\n"
    for name in regions:
        own = slice(homes.index(name), homes.index(name) + sizes[name])
        settings += f"""[[regions]]
name = "{name}"
endpoints = {json.dumps(clients[own])}
admin_endpoints = {json.dumps(admins[own])}
"""
        listed.append({"name": name, "endpoints": [n["endpoint"] for n in nodes[own]], "nodes": nodes[own]})
    servers.append(Server("router", f"{folder}/router", settings, f"http://{listen_admin}"))
    with open(f"{folder}/cluster.json", "w") as file:
        json.dump({"router": f"http://{listen}", "regions": listed}, file)
    return servers, f"http://{listen}"


def new_nodes(program, folder, region, ids, seeds):
    """Starts empty nodes of a region."""
    nodes = []
    for node in ids:
        client, operators, peers = free_ports(3)
        config = f"{folder}/node-{node}.toml"
        with open(config, "w") as file:
            file.write(
                f'node_id = {node}\nregion = "{region}"\nzone = "z{node}"\n'
                f'data_dir = "{folder}/node-{node}"\nseeds = {json.dumps(seeds)}\n'
                f'listen_client = "127.0.0.1:{client}"\nlisten_admin = "127.0.0.1:{operators}"\n'
                f'listen_peer = "127.0.0.1:{peers}"\nlog_level = "warn"\n'
            )
        nodes.append(subprocess.Popen([program, "serve", "--config", config]))
        until(f"node {node} lives", lambda at=operators: get(f"http://127.0.0.1:{at}/health/live"))
    return nodes


def all_items(endpoint, ask=insist, table=TABLE):
    found, page = set(), {}
    while page is not None:
        start = {"ExclusiveStartKey": page} if page else {}
        answer = ask(endpoint, "Scan", {"TableName": table, "ConsistentRead": True, **start})
        found |= {item["id"]["S"] for item in answer["Items"]}
        page = answer.get("LastEvaluatedKey")
    return found


def check_content(program, endpoint, load, tools):
    lost = set(load.acknowledged) - all_items(endpoint, load.ask)
    for table, acknowledged in load.others.items():
        lost |= set(acknowledged) - all_items(endpoint, load.ask, table)
    if lost:
        raise AssertionError(f"{len(lost)} acknowledged writes are lost: {sorted(lost)[:5]}")
    for what in ([TABLE], ["indexes", TABLE], *([table] for table in load.others)):
        verified = subprocess.run([program, "verify", *what, *tools], text=True, capture_output=True)
        if verified.returncode != 0:
            raise AssertionError(f"not equal: {verified.stdout}{verified.stderr}")


class Cluster(NamedTuple):
    """A running cluster with three nodes in each region, a router, and `TABLE` in every region."""

    # The nodes in the order of their ids, and then the router.
    servers: list[Server]
    # The router's URL.
    endpoint: str
    # The options with which `meridian admin` and `meridian verify` reach the cluster.
    tools: list

    @classmethod
    def start(
        cls,
        program,
        folder,
        held,
        secret_file=None,
        regions=REGIONS[:1],
        settings="",
        node_settings="",
        router_settings="",
        size=NODES,
        partitions=2,
        has_index=True,
        is_strong=False,
        cores=None,
        memory_mib=None,
    ):
        """Starts a cluster that `held` stops. `settings` is TOML for nodes and router, `node_settings` for
        the nodes alone, and `router_settings` for the router. Each region has `size` nodes.

        `cores` gives each region a CPU quota, such as `{"r": 0.4}`, and requires root. The nodes then share
        one core, and the router and the calling thread another, until `held` is closed.

        `memory_mib` limits each node and the router separately, also after a restart, and requires root.
        """
        shared = f'cluster_secret_file = "{secret_file}"' if secret_file else ""
        servers, endpoint = servers_of(
            folder,
            f"{settings}\n{shared}",
            regions,
            partitions,
            node_settings=node_settings,
            router_settings=router_settings,
            size=size,
        )
        if cores:
            node_core, client_core = cpu.two_cores()
            held.enter_context(cpu.on_core(client_core))
        for server in servers:
            if memory_mib:
                server.launcher = held.enter_context(cgroups.memory_limit(memory_mib))
            held.callback(server.stop)
            with cpu.on_core(node_core) if cores and server.region else contextlib.nullcontext():
                server.start(program)
        tools = ["--cluster", f"{folder}/cluster.json"]
        tools += ["--cluster-secret-file", secret_file] if secret_file else []
        init = [program, "admin", "cluster", "init", "--nodes", str(len(servers) - 1), *tools]
        until("the cluster is initialized", lambda: subprocess.run(init, capture_output=True).returncode == 0)
        for server in servers:
            until(f"{server.path} is ready", server.is_ready)
        # While the nodes start, the router can briefly prefer another region.
        first = servers[0].endpoint
        create_table(first, TABLE, **(INDEX if has_index else {}))
        if is_strong:
            make_strong(servers[:-1])
        else:
            for region in regions[1:]:
                add_replica(first, region)
        until("the router serves the table", lambda: call(endpoint, "DescribeTable", {"TableName": TABLE}))
        cluster = cls(servers, endpoint, tools)
        for region, share in (cores or {}).items():
            held.enter_context(cpu.quota([node.process.pid for node in cluster.nodes(region)], share))
        return cluster

    def nodes(self, region: str) -> list[Server]:
        return [server for server in self.servers if server.region == region]

    def kill(self, region: str) -> None:
        for node in self.nodes(region):
            node.process.kill()

    def router_status(self) -> dict:
        """Requires a cluster without a secret."""
        return json.loads(get(f"{self.servers[-1].admin}/admin/router/status"))

    def replication_lag_s(self, origin: str, region: str) -> float:
        """The lag of `TABLE` in `region`. It is infinite if no node there receives from `origin`."""
        labels = (f'table="{TABLE}"', f'origin="{origin}"')
        lags_ms = [
            float(line.split()[-1])
            for node in self.nodes(region)
            for line in get(f"{node.admin}/metrics").splitlines()
            if line.startswith("meridian_replication_lag_ms{") and all(label in line for label in labels)
        ]
        return max((lag for lag in lags_ms if not math.isnan(lag)), default=math.inf) / 1000

    def admin(self, program, *words):
        """Runs `meridian admin`, which must succeed, and returns its last line of JSON."""
        command = [program, "admin", *words, *self.tools, "--output", "json"]
        done = subprocess.run(list(map(str, command)), text=True, capture_output=True)
        if done.returncode != 0:
            raise AssertionError(f"admin {words} exited with {done.returncode}: {done.stderr}")
        return json.loads(done.stdout.splitlines()[-1])

    def verify(self, program, load):
        """Checks that every write of a stopped load exists, and that all replicas and indexes are equal."""
        check_content(program, self.endpoint, load, self.tools)


# The name under which older tests call it.
founded = Cluster.start


def add_replica(endpoint, region, table=TABLE):
    update = {"TableName": table, "ReplicaUpdates": [{"Create": {"RegionName": region}}]}

    def status():
        replicas = call(endpoint, "DescribeTable", {"TableName": table})["Table"].get("Replicas", [])
        return next((one["ReplicaStatus"] for one in replicas if one["RegionName"] == region), None)

    def request():
        try:
            return call(endpoint, "UpdateTable", update)
        except Failed as failed:
            # An earlier attempt may have succeeded without a response.
            if "already exists" in failed.body and status() in ("CREATING", "ACTIVE"):
                return True
            raise

    until(f"{region} gets a replica", request)
    until(f"the replica in {region} is active", lambda: status() == "ACTIVE", 120)


def make_strong(nodes: list[Server], table: str = TABLE) -> None:
    """Turns an empty table of the first node's region into a strong table of the regions of all `nodes`."""
    _, *others = dict.fromkeys(node.region for node in nodes)
    replicas = [{"Create": {"RegionName": region}} for region in others]
    update = {"TableName": table, "MultiRegionConsistency": "STRONG", "ReplicaUpdates": replicas}
    insist(nodes[0].endpoint, "UpdateTable", update)

    def is_strong(node: Server) -> bool:
        described = call(node.endpoint, "DescribeTable", {"TableName": table})["Table"]
        return described["TableStatus"] == "ACTIVE" and described.get("MultiRegionConsistency") == "STRONG"

    until(f"{table} is strong", lambda: all(map(is_strong, nodes)), 120)
