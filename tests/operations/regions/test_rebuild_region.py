"""A region is lost with its disks under load and rebuilt with new nodes; then a fourth region is added.

The commands are those of `docs/operations/new-region.md`. Clients write through the router and retry like the
AWS SDKs. No write may fail after its retries, and `verify` must find all regions equal.
"""

import json
import os
import shutil
import signal
import subprocess
import threading
import time

import pytest

from support.meridian import Failed, create_table, insist, playground, until
from support.operations import router_region
from support.servers import add_replica, new_nodes

REGIONS = "us-east-1,eu-west-1,ap-northeast-1"


class Writers:
    """Put 100 items a second through the router, and keep what was acknowledged and what failed for good."""

    COUNT = 20

    def __init__(self, router):
        self.router, self.acknowledged, self.failed = router, [], []
        self.ends = threading.Event()
        self.threads = [threading.Thread(target=self.run, args=[n], daemon=True) for n in range(self.COUNT)]
        for thread in self.threads:
            thread.start()

    def run(self, writer):
        number = 0
        while not self.ends.wait(self.COUNT / 100):
            number += 1
            item = {"id": {"S": f"{writer} {number % 50}"}, "n": {"N": str(number)}}
            try:
                insist(self.router, "PutItem", {"TableName": "music", "Item": item})
                self.acknowledged.append(number)
            except (OSError, Failed) as error:
                self.failed.append(str(error))

    def stop(self):
        self.ends.set()
        for thread in self.threads:
            thread.join()


def admin(program, cluster, *words, check=True):
    command = [program, "admin", *words, "--cluster", cluster, "--output", "json"]
    done = subprocess.run(command, capture_output=True, text=True, timeout=300)
    if check and done.returncode != 0:
        raise AssertionError(f"{' '.join(words)}: {done.stderr}")
    return done


@pytest.mark.soak(minutes=2)
def test_rebuild_region(program, folder):
    with playground(program, f"{folder}/play", "--regions", REGIONS) as running:
        known = json.loads(running.line)
        cluster, router = f"{folder}/play/cluster.json", known["router"]
        create_table(router, "music")
        for region in REGIONS.split(",")[1:]:
            add_replica(router, region, "music")
            until(f"{region} is filled", lambda: is_active(router, "music"))
        writers = Writers(router)
        time.sleep(3)

        lost = known["regions"][0]
        for node in lost["nodes"]:
            os.kill(node["pid"], signal.SIGKILL)
        for node in lost["nodes"]:
            shutil.rmtree(node["data_dir"])
        until("the region is Lost", lambda: states(program, cluster)["us-east-1"]["state"] == "Lost")
        # A node's peer port is 200 above its clients' port in a playground.
        ports = [int(one["nodes"][0]["endpoint"].rsplit(":", 1)[1]) for one in known["regions"][1:]]
        seeds = [f"127.0.0.1:{port + 200}" for port in ports]
        children = new_nodes(program, folder, "us-east-1", [101, 102, 103], seeds)
        try:
            began = time.monotonic()
            rebuilt = json.loads(admin(program, cluster, "region", "rebuild", "us-east-1").stdout)
            print(f"rebuilt in {time.monotonic() - began:.1f} s: {rebuilt}")
            children += new_nodes(program, folder, "sa-east-1", [201, 202, 203], seeds)
            began = time.monotonic()
            words = ["region", "add", "sa-east-1", "--tables", "all"]
            added = json.loads(admin(program, cluster, *words).stdout)
            print(f"added in {time.monotonic() - began:.1f} s: {added}")
            current = f"{folder}/cluster.json"
            with open(current, "w") as file:
                file.write(admin(program, cluster, "cluster-file").stdout)
            with open(current) as file:
                sizes = {one["name"]: len(one["nodes"]) for one in json.load(file)["regions"]}
            assert sizes == {name: 3 for name in [*REGIONS.split(","), "sa-east-1"]}, sizes

            verify(program, current, "under load")
            writers.stop()
            verify(program, current, "at rest")
            print(f"{len(writers.acknowledged)} writes acknowledged, {len(writers.failed)} failed")
            assert writers.acknowledged and not writers.failed, writers.failed[:3]
            until("the router is back", lambda: router_region(known) == "us-east-1")
        finally:
            writers.stop()
            for child in children:
                child.terminate()
            for child in children:
                child.wait()


def verify(program, cluster, when):
    """The regions are equal, also while they are written."""
    command = [program, "verify", "--cluster", cluster]
    done = subprocess.run(command, capture_output=True, text=True, timeout=300)
    print(f"{when}: {done.stdout.strip()}{done.stderr.strip()}")
    assert done.returncode == 0, f"verify finds differences {when}"


def is_active(router, table):
    described = insist(router, "DescribeTable", {"TableName": table})["Table"]
    replicas = described.get("Replicas", [])
    statuses = [described["TableStatus"], *(one["ReplicaStatus"] for one in replicas)]
    return set(statuses) == {"ACTIVE"}


def states(program, cluster):
    answer = json.loads(admin(program, cluster, "regions").stdout)
    return {region["name"]: region for region in answer["regions"]}
