"""Three regions whose tables together have every feature, a load through two routers, and their checks."""

import base64
import collections
import contextlib
import http.server
import itertools
import json
import os
import pathlib
import socket
import threading
import time
from collections.abc import Callable
from typing import Any

from support import meridian, signed
from support.links import DirectLinks, Nodes
from support.meridian import Failed, free_ports

EAST, WEST, NORTH, SOUTH = "east", "west", "north", "south"
# The regions that serve each table. NORTH is the witness of `witnessed`.
REPLICAS = {
    "regional": [EAST],
    "pair": [EAST, WEST],
    "triple": [EAST, WEST, NORTH],
    "strong": [EAST, WEST, NORTH],
    "witnessed": [EAST, WEST],
}
# They can have neither local indexes nor time to live.
STRONG = ("strong", "witnessed")
OLD_ITEMS = 20
PLAN = 'name = "all"\ntables = ["*"]\nschedules = ["* * * * *"]\n[retention]\nlast = 2\n'


def call(endpoint: str, operation: str, body: dict[str, Any], timeout: float = 10) -> Any:
    """Signs the request, because policies apply only to known keys."""
    with socket.create_connection(("127.0.0.1", int(endpoint.rsplit(":", 1)[1])), timeout) as connection:
        connection.sendall(signed.request(operation, json.dumps(body).encode(), signed.SECRET, region=EAST))
        try:
            status, text = signed.answer(connection)
        except IndexError:
            raise OSError("the connection was closed") from None
    if status != 200:
        raise Failed(status, text.decode())
    return json.loads(text or "{}")


def insist(endpoint: str, operation: str, body: dict[str, Any]) -> Any:
    return meridian.insist(endpoint, operation, body, send=call)


def eventually(attempt: Callable[[], Any], seconds: float = 120) -> Any:
    """Repeats a call or check until it raises nothing, and otherwise raises its last error."""
    deadline = time.monotonic() + seconds
    while True:
        try:
            return attempt()
        except (AssertionError, Failed, OSError):
            if time.monotonic() >= deadline:
                raise
        time.sleep(0.3)


def arn(region: str, table: str) -> str:
    return f"arn:aws:dynamodb:{region}:000000000000:table/{table}"


def kinesis_arn(region: str, table: str) -> str:
    return f"arn:aws:kinesis:{region}:000000000000:stream/{region}-{table}"


def key(identity: str) -> dict[str, Any]:
    return {"id": {"S": identity}, "part": {"S": "0"}}


def item(identity: str, group: str) -> dict[str, Any]:
    return key(identity) | {"g": {"S": group}, "e": {"L": [{"N": "1"}]}}


def definition(table: str) -> dict[str, Any]:
    def schema(*names: str) -> list[dict[str, str]]:
        return [{"AttributeName": n, "KeyType": t} for n, t in zip(names, ("HASH", "RANGE"), strict=False)]

    projected = {"Projection": {"ProjectionType": "ALL"}}
    common = {
        "BillingMode": "PAY_PER_REQUEST",
        "AttributeDefinitions": [{"AttributeName": n, "AttributeType": "S"} for n in ("id", "part", "g")],
        "KeySchema": schema("id", "part"),
        "GlobalSecondaryIndexes": [{"IndexName": "global", "KeySchema": schema("g"), **projected}],
        "StreamSpecification": {"StreamEnabled": True, "StreamViewType": "NEW_AND_OLD_IMAGES"},
    }
    vector = {"VectorAttribute": {"AttributeName": "e"}, "Dimensions": 1, "DistanceFunction": "DOT_PRODUCT"}
    others = {
        "LocalSecondaryIndexes": [{"IndexName": "local", "KeySchema": schema("id", "g"), **projected}],
        "VectorIndexes": [{"IndexName": "vector", **vector, **projected}],
        "SSESpecification": {"Enabled": True, "SSEType": "KMS", "KMSMasterKeyId": "alias/shop"},
    }
    return common if table in STRONG else common | others


class Deliveries(http.server.BaseHTTPRequestHandler):
    """The HTTP destination of the triggers, and the two operations of Kinesis that a node calls."""

    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True
    server: "Consumers"

    def log_message(self, *_: object) -> None:
        pass

    def do_POST(self) -> None:
        body, response = json.loads(self.rfile.read(int(self.headers["content-length"]))), {}
        target = self.headers.get("x-amz-target", "")
        stream = body.get("StreamName", "")
        if target.endswith("DescribeStream"):
            described = kinesis_arn(*stream.split("-"))
            response = {"StreamDescription": {"StreamARN": described, "StreamStatus": "ACTIVE"}}
        elif target.endswith("PutRecords"):
            for record in body["Records"]:
                self.server.receive(stream, json.loads(base64.b64decode(record["Data"])))
            response = {"Records": [{"SequenceNumber": "1"}] * len(body["Records"])}
        else:
            for record in body["Records"]:
                self.server.receive(f"{self.path} {record['eventSourceARN'].split('/')[1]}", record)
        text = json.dumps(response).encode()
        self.send_response(200)
        self.send_header("content-length", str(len(text)))
        self.end_headers()
        self.wfile.write(text)


class Consumers(http.server.ThreadingHTTPServer):
    request_queue_size = 128

    def __init__(self, held: contextlib.ExitStack) -> None:
        super().__init__(("127.0.0.1", 0), Deliveries)
        self.url = f"http://127.0.0.1:{self.server_port}"
        # The ids of the items that each consumer has processed.
        self.received: dict[str, set[str]] = collections.defaultdict(set)
        self.numbers: dict[tuple[str, str], int] = {}
        threading.Thread(target=self.serve_forever, daemon=True).start()
        held.callback(self.shutdown)

    def handle_error(self, *_: object) -> None:
        pass

    def receive(self, consumer: str, record: Any) -> None:
        """Discards duplicates by the documented rule, and records the attribute `write`, or else the id."""
        change = record["dynamodb"]
        identity = change["Keys"]["id"]["S"]
        if consumer.startswith("/stream"):
            if int(change["SequenceNumber"]) <= self.numbers.get((consumer, identity), 0):
                return
            self.numbers[consumer, identity] = int(change["SequenceNumber"])
        self.received[consumer].add(change.get("NewImage", {}).get("write", {}).get("S", identity))


class Load:
    """Puts new items and updates old ones in all tables, with a writer for each table and router."""

    def __init__(self, routers: list[str], held: contextlib.ExitStack) -> None:
        # By table and id, when each write began and was acknowledged.
        self.writes: dict[str, dict[str, tuple[float, float]]] = {table: {} for table in REPLICAS}
        self.numbers, self.is_over = itertools.count(), threading.Event()
        held.callback(self.is_over.set)
        for router, table in itertools.product(routers, REPLICAS):
            threading.Thread(target=self.run, args=(router, table), daemon=True).start()

    def run(self, router: str, table: str) -> None:
        while not self.is_over.wait(0.3):
            number = next(self.numbers)
            with contextlib.suppress(Failed, OSError):
                self.write(router, table, f"new{number}")
                update = {"UpdateExpression": "ADD n :one", "ExpressionAttributeValues": {":one": {"N": "1"}}}
                call(
                    router,
                    "UpdateItem",
                    {"TableName": table, "Key": key(f"old{number % OLD_ITEMS}"), **update},
                )

    def write(self, router: str, table: str, identity: str, target: str | None = None) -> None:
        began, marked = time.monotonic(), item(target or identity, "new") | {"write": {"S": identity}}
        call(router, "PutItem", {"TableName": table, "Item": marked})
        self.writes[table][identity] = began, time.monotonic()

    def forget(self, table: str, start: float, end: float, kept: set[str]) -> dict[str, tuple[float, float]]:
        """Removes and returns the writes that overlap a period, except for those in `kept`."""
        writes = self.writes[table]
        lost = [one for one, (began, ended) in dict(writes).items() if ended >= start and began <= end]
        return {one: writes.pop(one) for one in lost if one not in kept}


class Matrix:
    """One node in each region. Its attributes say what the operations so far should have led to."""

    def __init__(self, program: str, folder: pathlib.Path, held: contextlib.ExitStack) -> None:
        self.folder, self.consumers = folder, Consumers(held)
        self.nodes = Nodes(program, folder, DirectLinks(), [EAST, WEST, NORTH])
        held.callback(self.nodes.stop)
        self.replicas = {table: list(regions) for table, regions in REPLICAS.items()}
        self.down: set[str] = set()
        # The ARN that each region has first shown for the named key.
        self.named_keys: dict[str, str] = {}
        # When the consumers of a replica began, by table and region.
        self.consumed_since: dict[tuple[str, str], float] = {}
        # The writes that a swap has left in the old table.
        self.swapped_out: set[str] = set()
        self.found()
        for table in REPLICAS:
            self.create(table)
        self.admin(EAST, "table", "move", "pair", "--to", EAST)
        self.admin(EAST, "table", "set-rpo", "pair", "60s")
        self.admin(
            EAST, "trigger", "create", "origin", "--table", "triple", "--destination", "origin", "--origin"
        )
        (folder / "plan.toml").write_text(PLAN)
        self.admin(EAST, "backup", "plan", "apply", str(folder / "plan.toml"))
        self.routers = [self.nodes.start_router(held) for _ in range(2)]
        self.load = Load(self.routers, held)

    def found(self) -> None:
        os.environ.update(DESTINATION_AWS_ACCESS_KEY_ID="any", DESTINATION_AWS_SECRET_ACCESS_KEY="any")
        for number, name in enumerate(("archive.key", "master.key", "shop.key"), 1):
            (self.folder / name).touch(mode=0o600)
            (self.folder / name).write_text(f"a{number}" * 32)
        (self.folder / "archive").mkdir()
        credential = f'access_key_id = "{signed.KEY}"\nsecret_access_key = "{signed.SECRET}"'
        (self.folder / "keys.toml").touch(mode=0o600)
        (self.folder / "keys.toml").write_text(f"[[credential]]\n{credential}")
        url = self.consumers.url
        for node in self.nodes.ports:
            with open(self.folder / f"{node}.toml", "a") as config:
                config.write(f"""partitions = 1
credentials_file = "{self.folder}/keys.toml"
archive_dir = "{self.folder}/archive"
archive_key_file = "{self.folder}/archive.key"
encryption_key_file = "{self.folder}/master.key"
named_keys.shop.file = "{self.folder}/shop.key"
destinations.stream.url = "{url}/stream"
destinations.origin.url = "{url}/origin"
destinations.kinesis = {{ kind = "kinesis", url = "{url}", streams = ["arn:aws:kinesis:*"] }}
""")
        self.nodes.found()

    def node(self, region: str) -> int:
        return self.nodes.of(region)[0]

    def ask(self, region: str, operation: str, body: dict[str, Any]) -> Any:
        return insist(self.nodes.endpoint(self.node(region)), operation, body)

    def admin(self, region: str, *words: str) -> Any:
        """Repeats a command until it succeeds, and returns the last line of its output."""
        printed = eventually(lambda: self.nodes.command(self.node(region), *words))
        return json.loads(printed.strip().splitlines()[-1])

    def start_empty(self, region: str, node_id: int) -> None:
        """Starts a node without data, at the addresses of the region's last node if it has had one."""
        nodes = self.nodes
        if not nodes.of(region):
            node = len(nodes.ports) + 1
            nodes.regions[node], nodes.hosts[node], nodes.ports[node] = region, nodes.hosts[1], free_ports(4)
            (self.folder / f"{node}.toml").write_text((self.folder / "1.toml").read_text())
        node = self.node(region)
        client, admin, peer, _ = (f'"127.0.0.1:{port}"' for port in nodes.ports[node])
        own = {"node_id": node_id, "region": f'"{region}"', "data_dir": f'"{self.folder}/data-{node_id}"'}
        own |= {"listen_client": client, "listen_admin": admin, "listen_peer": peer, "advertise_peer": peer}
        config = self.folder / f"{node}.toml"
        others = [line for line in config.read_text().splitlines() if line.split(" = ")[0] not in own]
        config.write_text("\n".join([*(f"{name} = {value}" for name, value in own.items()), *others]))
        nodes.start(node)

    def create(self, table: str) -> None:
        def attempt() -> None:
            if table not in self.ask(EAST, "ListTables", {})["TableNames"]:
                self.ask(EAST, "CreateTable", {"TableName": table, **definition(table)})
            assert self.ask(EAST, "DescribeTable", {"TableName": table})["Table"]["TableStatus"] == "ACTIVE"

        eventually(attempt)
        others = self.replicas[table][1:]
        if table in STRONG:
            updates = {"ReplicaUpdates": [{"Create": {"RegionName": region}} for region in others]}
            if NORTH not in others:
                updates["GlobalTableWitnessUpdates"] = [{"Create": {"RegionName": NORTH}}]
            self.change_replicas(table, {"MultiRegionConsistency": "STRONG", **updates})
        else:
            ttl = {"TimeToLiveSpecification": {"Enabled": True, "AttributeName": "expires"}}
            self.ask(EAST, "UpdateTimeToLive", {"TableName": table, **ttl})
        for number in range(OLD_ITEMS):
            self.ask(EAST, "PutItem", {"TableName": table, "Item": item(f"old{number}", "old")})
        if table not in STRONG:
            self.replicas[table] = [EAST]
            for region in others:
                self.add_replica(table, region)
        for region in self.replicas[table]:
            self.configure(table, region)
        self.admin(EAST, "trigger", "create", table, "--table", table, "--destination", "stream")

    def change_replicas(self, table: str, update: dict[str, Any]) -> None:
        """Repeats the update until the table has the expected replicas, and all are active."""

        def attempt() -> None:
            described = self.ask(EAST, "DescribeTable", {"TableName": table})["Table"]
            statuses = {one["RegionName"]: one["ReplicaStatus"] for one in described.get("Replicas", [])}
            if {EAST, *statuses} != set(self.replicas[table]):
                self.ask(EAST, "UpdateTable", {"TableName": table, **update})
            assert {EAST, *statuses} == set(self.replicas[table]), described
            assert {described["TableStatus"], *statuses.values()} == {"ACTIVE"}, described

        eventually(attempt)

    def add_replica(self, table: str, region: str) -> None:
        self.replicas[table].append(region)
        self.change_replicas(table, {"ReplicaUpdates": [{"Create": {"RegionName": region}}]})

    def remove_replica(self, table: str, region: str) -> None:
        self.protect(table, region, False)
        self.replicas[table].remove(region)
        self.change_replicas(table, {"ReplicaUpdates": [{"Delete": {"RegionName": region}}]})

    def protect(self, table: str, region: str, is_on: bool) -> None:
        eventually(
            lambda: self.ask(region, "UpdateTable", {"TableName": table, "DeletionProtectionEnabled": is_on})
        )

    def configure(self, table: str, region: str) -> None:
        """Gives a replica every regional setting."""
        name, resource = {"TableName": table}, {"ResourceArn": arn(region, table)}
        deny = {"Effect": "Deny", "Principal": "*", "Action": "dynamodb:DeleteItem", "Resource": "*"}
        for operation, body in {
            "TagResource": resource | {"Tags": [{"Key": "home", "Value": region}]},
            "PutResourcePolicy": resource
            | {"Policy": json.dumps({"Version": "2012-10-17", "Statement": [deny]})},
            "UpdateContinuousBackups": name
            | {"PointInTimeRecoverySpecification": {"PointInTimeRecoveryEnabled": True}},
            "UpdateContributorInsights": name | {"ContributorInsightsAction": "ENABLE"},
        }.items():
            eventually(lambda operation=operation, body=body: self.ask(region, operation, body))
        self.protect(table, region, True)
        self.enable_kinesis(table, region)

    def enable_kinesis(self, table: str, region: str) -> None:
        def attempt() -> None:
            if not self.kinesis(table, region):
                body = {"TableName": table, "StreamArn": kinesis_arn(region, table)}
                self.ask(region, "EnableKinesisStreamingDestination", body)
            assert self.kinesis(table, region) == ["ACTIVE"]

        eventually(attempt)
        self.consumed_since[table, region] = time.monotonic()

    def kinesis(self, table: str, region: str) -> list[str]:
        described = self.ask(region, "DescribeKinesisStreamingDestination", {"TableName": table})
        return [one["DestinationStatus"] for one in described["KinesisDataStreamDestinations"]]

    def ids(self, endpoint: str, table: str) -> set[str]:
        items = insist(endpoint, "Scan", {"TableName": table})["Items"]
        old = [one for one in items if one["id"]["S"].startswith("old")]
        assert len(old) == OLD_ITEMS and all("g" in one for one in old), f"old items of {table}: {old}"
        return {one["id"]["S"] for one in items}

    def check(self, after: str) -> None:
        """Checks every table that has a replica in a running region."""
        began, label = time.monotonic(), f"check{next(self.load.numbers)}"
        served = {
            table: [one for one in regions if one not in self.down]
            for table, regions in self.replicas.items()
        }
        served = {table: regions for table, regions in served.items() if regions}
        for table in served:
            for number, router in enumerate(self.routers):
                eventually(lambda t=table, r=router: self.check_served(t, r))
                # The same item in every check, so that its sequence numbers must increase.
                eventually(lambda t=table, r=router, n=number: self.load.write(r, t, f"{label}-{n}", "same"))
            if table not in STRONG:
                expired = item(label, "expired") | {"expires": {"N": str(int(time.time()) - 5)}}
                insist(self.routers[0], "PutItem", {"TableName": table, "Item": expired})
        for table, regions in served.items():
            writes = dict(self.load.writes[table])
            for region in regions:
                eventually(lambda t=table, r=region: self.check_settings(t, r))
                eventually(lambda t=table, r=region, w=writes: self.check_writes(t, r, w, label))
        eventually(lambda: self.check_status(served))
        print(f"after {after}: checked in {time.monotonic() - began:.1f} s")

    def check_served(self, table: str, router: str) -> None:
        def query(index: str, name: str, value: str) -> int:
            condition = {
                "KeyConditionExpression": f"{name} = :v",
                "ExpressionAttributeValues": {":v": {"S": value}},
            }
            return call(router, "Query", {"TableName": table, "IndexName": index, **condition})["Count"]

        self.ids(router, table)
        assert query("global", "g", "old") == OLD_ITEMS, table
        if table not in STRONG:
            assert query("local", "id", "old0") == 1, table
            search = {"TableName": table, "IndexName": "vector", "TopK": 5, "SearchVector": [{"N": "1"}]}
            assert len(call(router, "SearchVectors", search)["SearchResults"]) == 5, table

    def check_settings(self, table: str, region: str) -> None:
        name, where = {"TableName": table}, f"{table} in {region}"
        described = self.ask(region, "DescribeTable", name)["Table"]
        assert described["DeletionProtectionEnabled"], where
        assert (described.get("MultiRegionConsistency") == "STRONG") == (table in STRONG), where
        if table not in STRONG:
            named_key = described["SSEDescription"]["KMSMasterKeyArn"]
            assert self.named_keys.setdefault(region, named_key) == named_key, where
        tags = self.ask(region, "ListTagsOfResource", {"ResourceArn": arn(region, table)})["Tags"]
        assert tags == [{"Key": "home", "Value": region}], where
        recovery = self.ask(region, "DescribeContinuousBackups", name)["ContinuousBackupsDescription"]
        assert recovery["PointInTimeRecoveryDescription"]["PointInTimeRecoveryStatus"] == "ENABLED", where
        assert (
            self.ask(region, "DescribeContributorInsights", name)["ContributorInsightsStatus"] == "ENABLED"
        ), where
        assert self.kinesis(table, region) == ["ACTIVE"], where
        try:
            self.ask(region, "DeleteItem", name | {"Key": key("none")})
        except Failed as refusal:
            assert "AccessDenied" in refusal.body, where
        else:
            raise AssertionError(f"the policy of {where} is not in effect")

    def check_writes(
        self, table: str, region: str, writes: dict[str, tuple[float, float]], expired: str
    ) -> None:
        where, ids = f"{table} in {region}", self.ids(self.nodes.endpoint(self.node(region)), table)
        assert expired not in ids, f"time to live of {where}"
        # Replication may coalesce the writes to one item.
        new = {one for one in writes if one.startswith("new")}
        assert not new - self.swapped_out - ids, f"writes to {where}"
        last = max(one for one in writes if one.startswith(expired))
        since = self.consumed_since[table, region]
        consumers = [f"{region}-{table}"]
        consumers += [f"/stream {table}"] * (region == EAST) + ["/origin triple"] * (table == "triple")
        for consumer in consumers:
            expected = {one for one in new | {last} if writes[one][0] > since}
            if consumer == "/origin triple" and self.down:
                expected = {last}
            assert not expected - self.consumers.received[consumer], f"deliveries of {where} to {consumer}"

    def check_status(self, served: dict[str, list[str]]) -> None:
        region = served["pair"][0]
        statuses = [self.admin(one, "status") for one in set(itertools.chain(*served.values()))]
        planned = {
            row["table"] for status in statuses for row in status.get("backups", []) if row.get("plans")
        }
        assert planned >= set(served), "the plan selects every table"
        findings = {
            (one["table"], one["kind"]) for status in statuses for one in status.get("table_findings", [])
        }
        # The tests leave the write region where an outage has moved it, and the status reports that.
        findings.discard(("pair", "DisplacedWriteRegion"))
        if len(self.replicas["pair"]) == 1:
            assert findings == {("pair", "SuspendedRpoLimit")}
            return
        assert not findings
        assert any(row["table"] == "pair" for status in statuses for row in status.get("rpo_limits", []))
        routes = self.admin(region, "table", "routes")["table_routes"]
        assert [route.get("write_region") for route in routes if route["table"] == "pair"] in (
            [[EAST], [WEST]]
        ), routes
