"""Of two regions, the one with most votes is killed, and `region fail --without-majority` lets the other
continue. A node dies during that command, which is then repeated. Finally the lost region returns with its
data. The cluster is under load throughout; no acknowledged write is lost, and both regions are equal.
"""

import json
import os
import signal
import subprocess
import threading
import time

import pytest

from support.meridian import Failed, call, create_table, get, has, playground, put, until

FIRST, SECOND = "us-east-1", "eu-west-1"
TABLE = "kept"
LOAD_SECONDS = 4


def write(endpoint, name, acknowledged, stop):
    number = 0
    while not stop.is_set():
        identity = f"{name}-{number}"
        number += 1
        try:
            put(endpoint, TABLE, identity, timeout=3)
            acknowledged.append(identity)
        except (OSError, Failed):
            time.sleep(0.02)


@pytest.mark.soak(minutes=2)
def test_majority_loss(program, folder):
    regions = ["--regions", f"{FIRST},{SECOND}"]
    with playground(program, folder, *regions) as running:
        lost, left = json.loads(running.line)["regions"]
        assert [lost["name"], left["name"]] == [FIRST, SECOND]

        def admin(*words):
            command = [program, "admin", *words, "--cluster", f"{folder}/cluster.json"]
            return subprocess.run([*command, "--output", "json"], capture_output=True, text=True)

        def votes():
            answer = json.loads(admin("regions", "--in", SECOND).stdout)
            return {one["name"]: one["votes"] for one in answer["regions"]}

        def start(nodes):
            for name in [str(node["id"]) for node in nodes]:
                until(
                    f"node {name} starts", lambda name=name: admin("node", "start", name).returncode == 0
                )
            for node in nodes:
                until("a node serves", lambda url=node["admin"]: get(f"{url}/health/ready"))

        create_table(lost["endpoints"][0], TABLE)
        create = {"TableName": TABLE, "ReplicaUpdates": [{"Create": {"RegionName": SECOND}}]}
        until("the replica is asked for", lambda: call(lost["endpoints"][0], "UpdateTable", create))
        until("it serves", lambda: put(left["endpoints"][0], TABLE, "first") or True)
        print(f"votes: {votes()}")

        acknowledged, stop = {FIRST: [], SECOND: []}, threading.Event()
        writers = [
            threading.Thread(
                target=write,
                args=(endpoint, f"{region['name']}-{at}", acknowledged[region["name"]], stop),
                daemon=True,
            )
            for region in (lost, left)
            for at, endpoint in enumerate(region["endpoints"])
        ]
        for writer in writers:
            writer.start()
        time.sleep(LOAD_SECONDS)
        for node in lost["nodes"]:
            os.kill(node["pid"], signal.SIGKILL)

        refused = admin("region", "fail", FIRST, "--force")
        assert refused.returncode != 0 and "--without-majority" in refused.stderr, refused
        words = ["region", "fail", FIRST, "--without-majority"]
        # If the group is replaced before the kill, the command waits for the victim to become a voter.
        cut_off = threading.Thread(target=admin, args=[*words, "--timeout", "10s"])
        cut_off.start()
        time.sleep(0.2)
        victim = left["nodes"][0]
        os.kill(victim["pid"], signal.SIGKILL)
        cut_off.join()
        start([victim])
        began = time.monotonic()
        until("the region is marked Lost", lambda: admin(*words).returncode == 0)
        print(f"{FIRST} is Lost {time.monotonic() - began:.1f} s after the command; votes: {votes()}")
        assert votes() == {FIRST: 0, SECOND: 3}, votes()
        create_table(left["endpoints"][1], "later")
        time.sleep(LOAD_SECONDS)
        stop.set()
        for writer in writers:
            writer.join()

        start(lost["nodes"])
        restored = admin("region", "failback", FIRST)
        assert restored.returncode == 0, restored.stderr
        answer = json.loads(restored.stdout)
        print(f"back: {answer['merged']} stranded writes merged, {answer['overwritten']} overwritten")
        assert answer["made_meanwhile"] == ["later"], answer
        for region in (lost, left):
            for name, written in acknowledged.items():
                gone = [one for one in written if not has(region["endpoints"][0], TABLE, one)]
                assert written and not gone, f"{region['name']} lacks {gone[:3]} of {name}"
        print(f"{sum(map(len, acknowledged.values()))} acknowledged writes are in both regions")
        until("the votes are spread again", lambda: votes() == {FIRST: 3, SECOND: 2})
        tools = ["--cluster", f"{folder}/cluster.json"]
        verified = subprocess.run([program, "verify", TABLE, *tools], text=True, capture_output=True)
        assert verified.returncode == 0, f"not equal: {verified.stdout}{verified.stderr}"
