"""Small clusters with any regions, tables and routers, and a generator of their shapes."""

import concurrent.futures
import dataclasses
import json
import random
import subprocess

from support.meridian import Failed, call, create_table, free_ports, get, insist, until
from support.servers import Server, add_replica

RPO_LIMIT_S = 5
SILENCE_S = 2
# Every table has this item, which names the region that created the table.
MARKER = {"id": {"S": "marker"}}


@dataclasses.dataclass
class Table:
    name: str
    # The first one creates it.
    regions: list[str]
    write_region: str | None = None
    has_rpo_limit: bool = False
    is_strong: bool = False
    witness: str | None = None
    # A region whose backfill is paused.
    incomplete: str | None = None


@dataclasses.dataclass
class Router:
    regions: list[str]
    has_admin_endpoints: bool = True
    follows: bool = True
    leave_after_ms: int = 1000


@dataclasses.dataclass
class Shape:
    # The number of nodes in each region.
    regions: dict[str, int]
    policy: str
    tables: list[Table]
    routers: list[Router]
    # A region and its target. The cluster may refuse the evacuation.
    evacuation: tuple[str, str] | None = None


def generate(dice: random.Random) -> Shape:
    names = list("abcd"[: dice.choice([2, 3, 3, 3, 4])])
    sizes = dict.fromkeys(names, 1)
    if len(names) == 2 and dice.random() < 0.6:
        sizes[dice.choice(names)] = 3

    def some(at_least, at_most=None):
        return dice.sample(names, dice.randint(at_least, at_most or len(names)))

    tables = [Table("regional", some(1, 1))]
    if dice.random() < 0.3:
        tables += [Table("namesake", [region]) for region in some(2, 2)]
    for number in range(dice.randint(3, 5)):
        table = Table(f"global{number}", some(2), has_rpo_limit=dice.random() < 0.4)
        table.write_region = dice.choice(table.regions) if dice.random() < 0.4 else None
        tables.append(table)
    if dice.random() < 0.4:
        *complete, incomplete = some(2)
        tables.append(Table("backfilling", complete, incomplete=incomplete))
    if len(names) > 2 and dice.random() < 0.6:
        regions = some(3, 3)
        witness = regions.pop() if dice.random() < 0.5 else None
        tables.append(Table("strong", regions, is_strong=True, witness=witness))

    routers = []
    for _ in range(dice.randint(1, 3)):
        order = dice.choice([names, names, some(len(names)), some(1)])
        settings = dice.random() < 0.85, dice.random() < 0.5, dice.choice([500, 1000, 2000])
        routers.append(Router(order, *settings))
    evacuation = tuple(some(2, 2)) if dice.random() < 0.3 else None
    return Shape(sizes, dice.choice(["auto", "manual"]), tables, routers, evacuation)


def toml(settings):
    return "".join(f"{name} = {json.dumps(value)}\n" for name, value in settings.items())


class Cluster:
    """A running cluster of a shape. `held` kills its processes."""

    def __init__(self, program, folder, held, shape, node_settings=None):
        folder.mkdir()
        self.program, self.folder, self.held, self.shape = program, folder, held, shape
        count = 3 * sum(shape.regions.values()) + 2 * len(shape.routers)
        addresses = iter(f"127.0.0.1:{port}" for port in free_ports(count))
        regions = [region for region, size in shape.regions.items() for _ in range(size)]
        self.nodes = [
            {"id": number, "region": region} | {kind: next(addresses) for kind in ("client", "admin", "peer")}
            for number, region in enumerate(regions, 1)
        ]
        self.routers = [{"client": next(addresses), "admin": next(addresses)} for _ in shape.routers]
        self.write_cluster_file()
        self.node_settings = node_settings or {}
        self.start_nodes()
        with concurrent.futures.ThreadPoolExecutor(len(shape.tables) or 1) as pool:
            list(pool.map(self.create, shape.tables))
        for table in shape.tables:
            if table.incomplete:
                self.add_incomplete_replica(table)
        self.evacuated = None
        if shape.evacuation:
            region, target = shape.evacuation
            done = self.run("region", "evacuate", region, "--to", target, "--keep-regional", "--force")
            self.evacuated = region if done.returncode == 0 else None
        self.start_routers()

    def nodes_of(self, region):
        return [node for node in self.nodes if node["region"] == region]

    def endpoint(self, region):
        return f"http://{self.nodes_of(region)[0]['client']}"

    def run(self, *words, at=None):
        """Runs `meridian admin` with the cluster file, or at a node of one region."""
        target = ["--cluster", self.folder / "cluster.json"]
        target = ["--endpoint", f"http://{self.nodes_of(at)[0]['admin']}"] if at else target
        command = [self.program, "admin", *words, *target, "--timeout", "2m", "--output", "json"]
        return subprocess.run(list(map(str, command)), capture_output=True, text=True)

    def admin(self, *words, at=None):
        """Repeats a command until it succeeds, and returns its output."""
        runs = []

        def succeeds():
            runs[:] = [self.run(*words, at=at)]
            return runs[0].returncode == 0

        try:
            until(f"admin {words} succeeds", succeeds, 120)
        except AssertionError as error:
            raise AssertionError(f"{error}: {runs[0].stderr}") from None
        return json.loads(runs[0].stdout)

    def spawn(self, kind, name, settings, admin):
        server = Server(kind, f"{self.folder}/{name}", settings, f"http://{admin}")
        server.start(self.program)
        self.held.callback(server.process.wait)
        self.held.callback(server.process.kill)
        return server

    def write_cluster_file(self):
        def listed(node):
            urls = {"endpoint": f"http://{node['client']}", "admin": f"http://{node['admin']}"}
            return {"id": node["id"], "pid": None, **urls}

        regions = [
            {
                "name": name,
                "endpoints": [self.endpoint(name)],
                "nodes": list(map(listed, self.nodes_of(name))),
            }
            for name in self.shape.regions
        ]
        admins = [f"http://{router['admin']}" for router in self.routers]
        entry = (self.routers or self.nodes)[0]
        file = {"router": f"http://{entry['client']}", "router_admins": admins, "regions": regions}
        (self.folder / "cluster.json").write_text(json.dumps(file))

    def start_node(self, node):
        """Starts a node with the current `program` and `node_settings`."""
        number = node["id"]
        shared = {"seeds": [one["peer"] for one in self.nodes], "partitions": 1, "allow_faults": True}
        shared |= {"region_failure_policy": self.shape.policy, "silence_ms": 1000 * SILENCE_S}
        own = {"node_id": number, "region": node["region"], "zone": f"z{number}"}
        own |= {f"listen_{kind}": node[kind] for kind in ("client", "admin", "peer")}
        own["data_dir"] = f"{self.folder}/data-{number}"
        settings = toml(own | shared | self.node_settings)
        node["server"] = self.spawn("serve", f"node-{number}", settings, node["admin"])

    def rolling_restart(self):
        for node in self.nodes:
            node["server"].stop()
            self.start_node(node)
            until(f"node {node['id']} is ready", node["server"].is_ready)

    def kill(self, region):
        for node in self.nodes_of(region):
            node["server"].process.kill()
            node["server"].process.wait()

    def rebuild(self, region):
        """Replaces the nodes of a Lost region with empty ones."""
        for node in self.nodes_of(region):
            node["id"] = max(one["id"] for one in self.nodes) + 1
            addresses = [f"127.0.0.1:{port}" for port in free_ports(3)]
            node.update(zip(("client", "admin", "peer"), addresses, strict=True))
        for node in self.nodes_of(region):
            self.start_node(node)
        self.admin("region", "rebuild", region)
        self.write_cluster_file()
        for node in self.nodes_of(region):
            until(f"node {node['id']} is ready", node["server"].is_ready)

    def start_nodes(self):
        for node in self.nodes:
            self.start_node(node)
        self.admin("cluster", "init", "--nodes", len(self.nodes), "--if-needed")
        for node in self.nodes:
            until(f"node {node['id']} is ready", node["server"].is_ready)
        until("the votes are settled", lambda: self.admin("regions")["votes_settled"])

    def create(self, table):
        name, (home, *others) = table.name, table.regions
        endpoint = self.endpoint(home)
        create_table(endpoint, name)
        if table.is_strong:
            self.make_strong(table)
        insist(endpoint, "PutItem", {"TableName": name, "Item": MARKER | {"created_in": {"S": home}}})
        for region in [] if table.is_strong else others:
            add_replica(endpoint, region, name)
        if table.write_region:
            self.admin("table", "move", name, "--to", table.write_region)
        if table.has_rpo_limit:
            self.admin("table", "set-rpo", name, f"{RPO_LIMIT_S}s")

    def add_incomplete_replica(self, table):
        """Only a global table can be paused by name, so all tables are paused until this one is global."""
        name, region, endpoint = table.name, table.incomplete, self.endpoint(table.regions[0])
        pause = ["fault", "start", "pause-replication", "--region", region, "--for", "1h"]
        of_all_tables = self.admin(*pause)
        update = {"TableName": name, "ReplicaUpdates": [{"Create": {"RegionName": region}}]}
        until(f"{region} gets a replica of {name}", lambda: call(endpoint, "UpdateTable", update))
        self.admin(*pause, "--table", name)
        self.admin("fault", "stop", of_all_tables["id"])
        until(f"{region} forwards the reads of {name}", lambda: marker(self.endpoint(region), name))

    def make_strong(self, table):
        creations = lambda regions: [{"Create": {"RegionName": region}} for region in regions]
        update = {"MultiRegionConsistency": "STRONG", "ReplicaUpdates": creations(table.regions[1:])}
        if table.witness:
            update["GlobalTableWitnessUpdates"] = creations([table.witness])
        insist(self.endpoint(table.regions[0]), "UpdateTable", {"TableName": table.name, **update})

        def is_strong(region):
            shown = call(self.endpoint(region), "DescribeTable", {"TableName": table.name})["Table"]
            return (shown["TableStatus"], shown.get("MultiRegionConsistency")) == ("ACTIVE", "STRONG")

        until(f"{table.name} is strong", lambda: all(map(is_strong, table.regions)), 120)

    def start_routers(self):
        for number, (router, at) in enumerate(zip(self.shape.routers, self.routers, strict=True)):
            settings = {"listen": at["client"], "listen_admin": at["admin"], "request_timeout_ms": 2500}
            settings |= {"follow_routers": router.follows, "leave_after_ms": router.leave_after_ms}
            text = toml(settings)
            for region in router.regions:
                clients, admins = (
                    [one[kind] for one in self.nodes_of(region)] for kind in ("client", "admin")
                )
                admins = admins if router.has_admin_endpoints else []
                text += "[[regions]]\n" + toml(
                    {"name": region, "endpoints": clients, "admin_endpoints": admins}
                )
            self.spawn("router", f"router-{number}", text, at["admin"])
        for router, at in zip(self.shape.routers, self.routers, strict=True):
            until("the router has settled", lambda router=router, at=at: self.has_settled(router, at))

    def has_settled(self, router, at):
        status = json.loads(get(f"http://{at['admin']}/admin/router/status"))
        knows = router.has_admin_endpoints
        must_move = knows and status["region"] == self.evacuated and len(router.regions) > 1
        regions = status["regions"]
        return not must_move and all(one["healthy"] and one["knows_tables"] == knows for one in regions)


def marker(endpoint, table):
    """The region that created the table that an endpoint serves under this name, if it serves one."""
    try:
        found = insist(endpoint, "GetItem", {"TableName": table, "Key": MARKER, "ConsistentRead": True})
    except Failed as failed:
        if "ResourceNotFoundException" in failed.body:
            return None
        raise
    return found["Item"]["created_in"]["S"]
