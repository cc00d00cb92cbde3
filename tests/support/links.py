"""Slow links between regions whose nodes all run on this machine."""

import asyncio
import contextlib
import json
import os
import socket
import subprocess
import threading
import time

from support.meridian import call, free_ports, get, until
from support.servers import add_replica

# What a read takes at once.
CHUNK = 16 * 1024
# Bytes on their way in one direction of a connection; then its sender waits.
HELD = 4 * 1024 * 1024


class Line:
    """One direction between two regions, which all connections share."""

    def __init__(self, bytes_per_s, delay_s):
        self.bytes_per_s, self.delay_s, self.free_at = bytes_per_s, delay_s, 0.0

    def take(self, count):
        """When so many bytes, sent now, arrive."""
        self.free_at = max(self.free_at, time.monotonic()) + count / self.bytes_per_s
        return self.free_at + self.delay_s


class Links:
    """Forwards the peer connections of nodes: within a region at once, between regions slowly."""

    def __init__(self, bytes_per_s, round_trip_s, round_trips_s=None):
        """`round_trips_s` has those of single pairs of regions, each a set of two."""
        self.bytes_per_s, self.round_trip_s = bytes_per_s, round_trip_s
        self.round_trips_s = round_trips_s or {}
        self.lines, self.regions, self.pids, self.open = {}, {}, {}, set()
        self.cut = False
        # Regions of which nothing arrives any more, not even what is on its way.
        self.gone = set()
        self.loop = asyncio.new_event_loop()
        threading.Thread(target=self.loop.run_forever, daemon=True).start()

    def host(self, _region):
        """The address of a region, and what its programs are started with."""
        return "127.0.0.1", []

    def forward(self, node, region, port, target):
        """Listens on `port` for a node whose own port is `target`: where others reach it."""
        self.regions[node] = region

        async def accept(reader, writer):
            await self.connect(region, reader, writer, target)

        serving = asyncio.start_server(accept, "127.0.0.1", port, limit=CHUNK)
        asyncio.run_coroutine_threadsafe(serving, self.loop).result()
        return f"127.0.0.1:{port}"

    def region_of(self, port):
        """The region of the node that connects from a port."""
        with open("/proc/net/tcp") as table:
            rows = [line.split() for line in table.readlines()[1:]]
        local = f"0100007F:{port:04X}"
        sockets = {f"socket:[{row[9]}]" for row in rows if row[1] == local}
        for node, pid in list(self.pids.items()):
            with contextlib.suppress(OSError):
                for held in os.scandir(f"/proc/{pid}/fd"):
                    with contextlib.suppress(OSError):
                        if os.readlink(held.path) in sockets:
                            return self.regions[node]
        return None

    async def connect(self, region, reader, writer, target):
        source = self.region_of(writer.get_extra_info("peername")[1])
        try:
            far_reader, far_writer = await asyncio.open_connection("127.0.0.1", target, limit=CHUNK)
        except OSError:
            writer.close()
            return
        for end in (writer, far_writer):
            end.get_extra_info("socket").setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        await asyncio.gather(
            self.carry(reader, far_writer, (source, region)),
            self.carry(far_reader, writer, (region, source)),
        )

    def line(self, way):
        round_trip_s = self.round_trips_s.get(frozenset(way), self.round_trip_s)
        return self.lines.setdefault(way, Line(self.bytes_per_s, round_trip_s / 2))

    async def carry(self, reader, writer, way):
        is_near = way[0] == way[1]
        queue, held = asyncio.Queue(), asyncio.Semaphore(HELD // CHUNK)
        sending = asyncio.create_task(self.deliver(queue, held, writer, way))
        with contextlib.suppress(OSError):
            while chunk := await reader.read(CHUNK):
                await held.acquire()
                due = 0 if is_near else self.line(way).take(len(chunk))
                queue.put_nowait((due, chunk))
        queue.put_nowait((0, None))
        await sending

    async def deliver(self, queue, held, writer, way):
        is_near = way[0] == way[1]
        with contextlib.suppress(OSError):
            while True:
                due, chunk = await queue.get()
                held.release()
                if chunk is None:
                    break
                await asyncio.sleep(max(0, due - time.monotonic()))
                while self.cut and not is_near:
                    await asyncio.sleep(0.05)
                if way[0] in self.gone:
                    break
                writer.write(chunk)
                await writer.drain()
        writer.close()


class DirectLinks:
    """Nodes connect to each other without a forwarder, which could not keep up with many of them."""

    def __init__(self):
        self.pids = {}

    def host(self, _region):
        return "127.0.0.1", []

    def forward(self, _node, _region, _port, target):
        return f"127.0.0.1:{target}"


class Nodes:
    """Nodes whose peers reach them through `links`; `regions` has the region of each, by node."""

    def __init__(self, program, folder, links, regions):
        self.program, self.folder, self.links, self.processes = program, folder, links, {}
        self.regions = dict(enumerate(regions, 1))
        ports = free_ports(4 * len(regions))
        kinds = [ports[at :: len(regions)] for at in range(len(regions))]
        self.ports = dict(enumerate(kinds, 1))
        self.hosts = {node: links.host(regions[node - 1]) for node in self.ports}
        reached = {
            node: links.forward(node, regions[node - 1], far, peer)
            for node, (_, _, peer, far) in self.ports.items()
        }
        self.secret = f"{folder}/secret"
        with open(self.secret, "w") as file:
            file.write("known-to-every-node")
        seeds = json.dumps(list(reached.values()))
        for node, (client, admin, peer, _) in self.ports.items():
            region, host = regions[node - 1], self.hosts[node][0]
            with open(f"{folder}/{node}.toml", "w") as file:
                file.write(f"""
node_id = {node}
region = "{region}"
zone = "z{node}"
listen_client = "{host}:{client}"
listen_admin = "{host}:{admin}"
listen_peer = "{host}:{peer}"
advertise_peer = "{reached[node]}"
seeds = {seeds}
data_dir = "{folder}/data-{node}"
cluster_secret_file = "{self.secret}"
""")

    def start(self, node):
        with open(f"{self.folder}/{node}.log", "a") as log:
            words = [*self.hosts[node][1], self.program, "serve", "--config", f"{self.folder}/{node}.toml"]
            self.processes[node] = subprocess.Popen(words, stderr=log)
        self.links.pids[node] = self.processes[node].pid

    def lose(self, node):
        self.processes[node].kill()
        self.processes[node].wait()

    def endpoint(self, node):
        return f"http://{self.hosts[node][0]}:{self.ports[node][0]}"

    def admin(self, node):
        return f"http://{self.hosts[node][0]}:{self.ports[node][1]}"

    def is_ready(self, node):
        return get(f"{self.admin(node)}/health/ready")

    def is_connected(self, node, region):
        metrics = get(f"{self.admin(node)}/metrics")
        return any(f'meridian_transport_connected{{peer="{peer}"}} 1' in metrics for peer in self.of(region))

    def stop(self):
        for node in self.processes:
            self.lose(node)

    def command(self, node, *words):
        """What an admin command prints that asks a node."""
        tools = ["--endpoint", self.admin(node), "--cluster-secret-file", self.secret, "--output", "json"]
        done = subprocess.run([self.program, "admin", *words, *tools], capture_output=True, text=True)
        if done.returncode != 0:
            raise OSError(f"{' '.join(words)}: {done.stderr}")
        return done.stdout

    def found(self):
        """Starts all, and waits until the cluster serves."""
        for node in self.ports:
            self.start(node)
        count = str(len(self.ports))
        until("the cluster is initialized", lambda: self.command(1, "cluster", "init", "--nodes", count))
        for node in self.ports:
            until(f"node {node} is ready", lambda node=node: self.is_ready(node))

    def of(self, region):
        return [node for node, name in self.regions.items() if name == region]

    def start_router(self, stack, leave_after_ms=10_000, latency_ms=0, settings=""):
        """Starts a router that prefers the first region and ends with `stack`, and returns its endpoint."""
        client, admin = free_ports(2)
        text = f'listen = "127.0.0.1:{client}"\nlisten_admin = "127.0.0.1:{admin}"\n'
        # A busy machine must not cause a failover. A crash still does, at once.
        text += f"leave_after_ms = {leave_after_ms}\nleave_refused_after_ms = 100\n"
        text += f'cluster_secret_file = "{self.secret}"\nlog_level = "error"\n'
        text += f"latency_ms = {latency_ms}\n{settings}\n"
        for region in dict.fromkeys(self.regions.values()):
            text += f'[[regions]]\nname = "{region}"\n'
            for key, url in ("endpoints", self.endpoint), ("admin_endpoints", self.admin):
                addresses = [url(node).removeprefix("http://") for node in self.of(region)]
                text += f"{key} = {json.dumps(addresses)}\n"
        config = f"{self.folder}/router-{client}.toml"
        with open(config, "w") as file:
            file.write(text)
        router = stack.enter_context(subprocess.Popen([self.program, "router", "--config", config]))
        stack.callback(router.kill)
        until("a router is ready", lambda: get(f"http://127.0.0.1:{admin}/health/ready"))
        return f"http://127.0.0.1:{client}"

    def add_replicas(self, table, regions):
        """Gives a table of the first node's region replicas in others."""
        first = self.endpoint(1)
        for region in regions:
            # A node is ready before its handshakes with distant regions have finished.
            until(f"node 1 is connected to {region}", lambda region=region: self.is_connected(1, region))
            add_replica(first, region, table)
            # The region learns after the others that its backfill has ended.
            endpoint, scan = self.endpoint(self.of(region)[0]), {"TableName": table, "Limit": 1}
            until(f"{region} serves the table", lambda at=endpoint, it=scan: call(at, "Scan", it), 120)
