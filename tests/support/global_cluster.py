"""Nine nodes and a router as users run them, with signed load: three regions 60 ms apart, TLS, an access key
with a policy, encryption at rest and an archive. Unlike a deployment of the drills, it does not require root.
"""

import asyncio
import itertools
import json
import os
import random
import re
import ssl
import subprocess
import time
import urllib.parse

from support import signed
from support.drills.client import Client
from support.meridian import until
from support.servers import INDEX, NODES, TABLE, servers_of
from support.usage import NodeReader

REGIONS = ("us-east-1", "eu-west-1", "ap-northeast-1")
KEYS = 10_000
STEADY_CONNECTIONS_MAX = 64
SATURATING_CONNECTIONS = 128
# The puts that `wrk` repeats. A put that changed nothing would cost less, so each key needs several values.
REPLAYED_PUTS = 6 * KEYS
# The resolution and the limit of a measured lag.
POLL_INTERVAL_S = 0.002
LAG_S_MAX = 5
POLICY = {
    "Version": "2012-10-17",
    "Statement": {
        "Effect": "Allow",
        "Action": "dynamodb:*",
        "Resource": "*",
        "Condition": {"ForAllValues:StringLike": {"dynamodb:LeadingKeys": "k*"}},
    },
}
# A script of `wrk`. Its arguments are a file with one request in each segment, and the number to skip.
REPLAY_SCRIPT = """
local requests, last = {}, 0
function init(arguments)
  for text in io.open(arguments[1], "rb"):read("*a"):gmatch("[^|]+") do table.insert(requests, text) end
  last = tonumber(arguments[2])
end
function request()
  last = last % #requests + 1
  return requests[last]
end
"""


def put_body():
    """An item keeps its index key, so a put changes one index entry."""
    key = random.randrange(KEYS)
    item = {"id": {"S": f"k{key}"}, "writer": {"S": f"w{key}"}, "v": {"S": os.urandom(50).hex()}}
    return {"TableName": TABLE, "Item": item}


def get_body():
    return {"TableName": TABLE, "Key": {"id": {"S": f"k{random.randrange(KEYS)}"}}, "ConsistentRead": True}


def signed_requests(operation, count):
    make_body = {"PutItem": put_body, "GetItem": get_body}[operation]
    bodies = (json.dumps(make_body()).encode() for _ in range(count))
    return [signed.request(operation, body, signed.SECRET, region=REGIONS[0]) for body in bodies]


class GlobalCluster:
    def __init__(self, program, folder, held, partitions):
        """Starts a cluster that `held` kills."""
        self.program, self.folder, self.replayed = program, folder, 0
        self.certify("ca", "bench")
        self.tls = ssl.create_default_context(cafile=folder / "ca.crt")
        secret_file = self.write("cluster.secret", signed.CLUSTER_SECRET)
        # A busy machine must not make the router leave the first region.
        router_settings = "leave_after_ms = 60000\n" + self.tls_settings("router", "client", "router")
        shared = f'cluster_secret_file = "{secret_file}"'
        self.servers, url = servers_of(folder, shared, REGIONS, partitions, self.settings(), router_settings)
        self.url = url.replace("http:", "https:")
        for number, node in enumerate(self.servers[:-1], 1):
            with open(f"{node.path}.toml", "a") as file:
                file.write(self.tls_settings(f"node-{number}", "node", str(number)))
        for server in self.servers:
            server.start(program)
            held.callback(server.process.wait)
            held.callback(server.process.kill)
        admins = [server.admin.replace("http:", "https:") for server in self.servers]
        *self.nodes, self.router = (NodeReader(admin, signed.CLUSTER_SECRET, self.tls) for admin in admins)
        init = [program, "admin", "cluster", "init", "--nodes", str(len(self.nodes)), "--endpoint", admins[0]]
        init += ["--ca", folder / "ca.crt", "--cluster-secret-file", secret_file]
        until("the cluster is initialized", lambda: subprocess.run(init, capture_output=True).returncode == 0)
        for reader in [*self.nodes, self.router]:
            until(f"{reader.admin} is ready", lambda reader=reader: reader.page("/health/ready"), 120)
        self.client = self.client_of(self.url)
        regions = json.loads((folder / "cluster.json").read_text())["regions"]
        # A client of one node in each region.
        self.region_clients = [self.client_of(region["endpoints"][0]) for region in regions]

    def write(self, name, text):
        path = self.folder / name
        path.touch(0o600)
        path.write_text(text)
        return path

    def certify(self, *words):
        subprocess.run([self.program, "cert", *words, "--dir", self.folder], check=True, capture_output=True)

    def tls_settings(self, name, *words):
        self.certify(*words, "--host", "127.0.0.1")
        files = {"certificate_file": f"{name}.crt", "key_file": f"{name}.key", "authority_file": "ca.crt"}
        lines = [f'tls.{setting} = "{self.folder}/{file}"\n' for setting, file in files.items()]
        return 'tls.mode = "required"\n' + "".join(lines)

    def settings(self):
        (self.folder / "archive").mkdir()
        self.write("policy.json", json.dumps(POLICY))
        key = f'access_key_id = "{signed.KEY}"\nsecret_access_key = "{signed.SECRET}"\n'
        credentials = f'[[credential]]\n{key}policy_files = ["policy.json"]\n'
        return f"""
latency_ms = 60
read_leases = true
credentials_file = "{self.write("keys.toml", credentials)}"
encryption_key_file = "{self.write("data.key", "07" * 32)}"
archive_dir = "{self.folder}/archive"
archive_key_file = "{self.write("archive.key", "ab" * 32)}"
"""

    def client_of(self, url):
        return Client(url.replace("http:", "https:"), self.tls, signed.KEY, signed.SECRET)

    def create_table(self):
        """Creates `TABLE` in every region, with a global index and point-in-time recovery."""
        self.region_clients[0].create_table(TABLE, list(REGIONS[1:]), INDEX)
        enabled = {
            "TableName": TABLE,
            "PointInTimeRecoverySpecification": {"PointInTimeRecoveryEnabled": True},
        }
        for client in self.region_clients:
            until("recovery is enabled", lambda it=client: it.call("UpdateContinuousBackups", enabled))
        # While the nodes start, the router can briefly prefer another region.
        until("the router uses the first region", self.is_routed_home)

    def is_routed_home(self):
        return json.loads(self.router.page("/admin/router/status"))["region"] == REGIONS[0]

    def visibility_lag_s(self, operation, client):
        """The time from the response to a put until a `GetItem`, or a `Query` of the index, shows it."""
        key = {"S": f"k-{os.urandom(8).hex()}"}
        read = {"Key": {"id": key}, "ConsistentRead": True}
        if operation == "Query":
            read = {
                "IndexName": INDEX["GlobalSecondaryIndexes"][0]["IndexName"],
                "KeyConditionExpression": "writer = :key",
                "ExpressionAttributeValues": {":key": key},
            }
        self.client.call("PutItem", {"TableName": TABLE, "Item": {"id": key, "writer": key}})
        written = time.monotonic()
        while time.monotonic() - written < LAG_S_MAX:
            found = client.call(operation, {"TableName": TABLE} | read)
            if found.get("Item") or found.get("Items"):
                break
            time.sleep(POLL_INTERVAL_S)
        return time.monotonic() - written

    def recovery_lag_s(self):
        """The age of the latest restorable time, or None if there is none yet."""
        found = self.client.call("DescribeContinuousBackups", {"TableName": TABLE})
        recovery = found["ContinuousBackupsDescription"]["PointInTimeRecoveryDescription"]
        latest = recovery.get("LatestRestorableDateTime")
        return time.time() - latest if latest else None

    def log_indexes(self):
        """The applied log index of every partition of every region."""
        return dict(itertools.chain(*(node.log_indexes().items() for node in self.nodes[::NODES])))

    def steady_load(self, rate, seconds, operation="PutItem"):
        """Returns a function that sends requests at random times, and returns the successes' latencies."""
        requests = signed_requests(operation, round(rate * seconds))
        return lambda: asyncio.run(self.send_steadily(requests, seconds))

    async def send_steadily(self, requests, seconds):
        port, idle, latencies_s = urllib.parse.urlparse(self.url).port, [], []
        connections = asyncio.Semaphore(STEADY_CONNECTIONS_MAX)

        async def send(request):
            sent = time.monotonic()
            async with connections:
                link = idle.pop() if idle else await asyncio.open_connection("127.0.0.1", port, ssl=self.tls)
                reader, writer = link
                writer.write(request)
                head = await reader.readuntil(b"\r\n\r\n")
                await reader.readexactly(int(re.search(rb"(?i)content-length: *(\d+)", head)[1]))
                idle.append(link)
            if head.split()[1] == b"200":
                latencies_s.append(time.monotonic() - sent)

        began, tasks = time.monotonic(), []
        for due, request in zip(sorted(random.uniform(0, seconds) for _ in requests), requests, strict=True):
            await asyncio.sleep(began + due - time.monotonic())
            tasks.append(asyncio.create_task(send(request)))
        await asyncio.gather(*tasks, return_exceptions=True)
        for _, writer in idle:
            writer.close()
        return latencies_s

    def saturate(self, seconds):
        """Sends puts as fast as they are answered, and returns the number of successes. Requires `wrk`."""
        requests, script = self.folder / "requests", self.write("replay.lua", REPLAY_SCRIPT)
        if not requests.exists():
            requests.write_bytes(b"|".join(signed_requests("PutItem", REPLAYED_PUTS)))
        options = ["-t1", f"-c{SATURATING_CONNECTIONS}", f"-d{seconds}s", "--timeout", "10s", "-s", script]
        command = ["wrk", *options, self.url, "--", requests, str(self.replayed)]
        report = subprocess.check_output(command, text=True)
        answered = int(re.search(r"(\d+) requests in", report)[1])
        self.replayed += answered + SATURATING_CONNECTIONS
        failed = re.search(r"3xx responses: (\d+)", report)
        return answered - (int(failed[1]) if failed else 0)
