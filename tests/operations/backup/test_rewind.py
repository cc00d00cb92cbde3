"""`admin table rewind`: the command, its audit trail, and a large global table whose leader is killed."""

import concurrent.futures
import itertools
import json
import subprocess
import threading
import time

import pytest

from support.meridian import call, create_table, get, insist, until
from support.migration import fill
from support.region import Region
from support.servers import REGIONS, TABLE, add_replica
from support.single_node import SingleNode

BAD = "bad-release"
ONLY_BAD = ["--filter", "#v = :v", "--names", '{"#v": "v"}', "--values", json.dumps({":v": {"S": BAD}})]
LOADERS = 8


def archive_settings(folder):
    key = folder / "archive.key"
    key.write_text("ab" * 32)
    return f'archive_dir = "{folder}/archive"\narchive_key_file = "{key}"\n'


def item(identity, value):
    return {"id": {"S": str(identity)}, "v": {"S": value}}


def enable_recovery(endpoint, seconds=60):
    enabled = {"PointInTimeRecoverySpecification": {"PointInTimeRecoveryEnabled": True}}
    insist(endpoint, "UpdateContinuousBackups", {"TableName": TABLE} | enabled)

    def has_begun():
        return "LatestRestorable" in str(call(endpoint, "DescribeContinuousBackups", {"TableName": TABLE}))

    until("the history has begun", has_begun, seconds)


def moment():
    """A whole second between the earlier and the later writes."""
    second = int(time.time() + 0.3) + 1
    time.sleep(second + 0.05 - time.time())
    return str(second)


def content(endpoint):
    found, request = {}, {"TableName": TABLE, "ConsistentRead": True}
    while True:
        page = insist(endpoint, "Scan", request)
        found |= {it["id"]["S"]: it["v"]["S"] for it in page["Items"]}
        if "LastEvaluatedKey" not in page:
            return found
        request["ExclusiveStartKey"] = page["LastEvaluatedKey"]


@pytest.mark.ci
def test_the_command_asks_lists_and_is_audited_without_values(program, folder):
    audit, master_key = folder / "audit.log", folder / "master.key"
    master_key.write_text("cd" * 32)
    settings = f'{archive_settings(folder)}encryption_key_file = "{master_key}"\naudit.file = "{audit}"'
    with SingleNode(program, folder / "node", settings, partitions=2) as node:
        node.create()
        create_table(node.url, TABLE)
        enable_recovery(node.url)
        fill(node.url, TABLE, [item(key, "good") for key in "abcd"])
        period = ["--to", moment()]
        puts = [{"Put": {"TableName": TABLE, "Item": item(key, BAD)}} for key in "abce"]
        insist(node.url, "TransactWriteItems", {"TransactItems": puts})
        fill(node.url, TABLE, [item("d", "unrelated")])
        period += ["--until", moment()]
        fill(node.url, TABLE, [item("c", "later")])
        damaged = content(node.url)

        def key_of(user, actions):
            policy, key = folder / "policy.json", folder / f"{user}.json"
            statement = {"Effect": "Allow", "Action": actions, "Resource": "*"}
            policy.write_text(json.dumps({"Statement": [statement]}))
            node.ask("user", "add", user, "--admin", "operate").check_returncode()
            node.ask("policy", "put", "own", policy, "--user", user).check_returncode()
            key.write_text(node.ask("key", "add", user, "--output", "json").stdout)
            return key

        def rewind(key, *words, reply=""):
            command = [program, "admin", "--endpoint", f"http://{node.admin}", "--access-key-file", key]
            command += ["table", "rewind", TABLE, *words]
            return subprocess.run(command, input=reply, capture_output=True, text=True)

        reader, operator = key_of("reader", ["dynamodb:Scan", "dynamodb:GetItem"]), key_of("operator", "*")
        until("the key is known", lambda: "dynamodb:PutItem" in rewind(reader, *period, "--dry-run").stderr)
        shown = until("the key is known", lambda: rewind(operator, *period, *ONLY_BAD, "--dry-run").stdout)
        assert "would restore 2, recreate 0 and delete 1 items" in shown
        assert 'left alone: {"id":{"S":"c"}}' in shown and BAD in shown
        declined = rewind(operator, *period, *ONLY_BAD)
        assert declined.returncode == 1 and "nothing was changed" in declined.stderr
        assert '"POST /admin/rewinds/start"' not in audit.read_text()

        done = json.loads(rewind(operator, *period, *ONLY_BAD, "--output", "json", reply="y\n").stdout)
        assert (done["state"], done["restored"], done["deleted"]) == ("Completed", 2, 1)
        assert [it["key"] for it in done["left"]] == [{"id": {"S": "c"}}]
        assert content(node.url) == {"a": "good", "b": "good", "c": "later", "d": "unrelated"}
        rewind(operator, "--to", done["started"], "--until", done["ended"], "--yes").check_returncode()
        assert content(node.url) == damaged

        entries = [json.loads(line) for line in audit.read_text().splitlines()]
        started = next(it for it in entries if it["operation"] == "POST /admin/rewinds/start")
        assert started["user"].endswith("/operator") and started["parameters"]["filter"] == "#v = :v"
        assert BAD not in audit.read_text() + node.log.read_text()


@pytest.mark.soak(minutes=10)
def test_damage_in_a_global_table_is_rewound_through_a_leader_kill(
    program, folder, held, items=1_000_000, limit_s=60
):
    """One item in a hundred is damaged. Meanwhile, both regions keep writing to others."""
    cluster = Region(program, folder / "c", held, archive_settings(folder), partitions=4, regions=REGIONS[:2])
    regions = json.loads((folder / "c/cluster.json").read_text())["regions"]
    # The last node of each region serves the test. It is killed only if it leads the region group.
    endpoints = [region["endpoints"][-1] for region in regions]
    patience_s = 120 + items / 1000
    create_table(endpoints[0], TABLE)
    add_replica(endpoints[0], REGIONS[1])
    expected = {str(number): f"good {number} " + "x" * 80 for number in range(items)}

    def load(keys, value=expected.get):
        fill(endpoints[0], TABLE, [item(key, value(key)) for key in keys])

    keys = list(expected)
    with concurrent.futures.ThreadPoolExecutor(LOADERS) as pool:
        list(pool.map(load, (keys[at : at + 1000] for at in range(0, items, 1000))))
    enable_recovery(endpoints[0], patience_s)
    until("the replica is complete", lambda: len(content(endpoints[1])) == items, patience_s)

    stop = threading.Event()

    def keep_writing(region):
        own = itertools.cycle(keys[1 + region :: 100])
        for count, key in enumerate(own):
            if stop.wait(0.005):
                return count
            value = f"written {count}"
            insist(endpoints[region], "PutItem", {"TableName": TABLE, "Item": item(key, value)}, send=send)
            expected[key] = value

    def send(endpoint, *request):
        """Retries at another node if that of the first region was killed."""
        return call(endpoints[0] if endpoint in regions[0]["endpoints"] else endpoint, *request)

    writers = held.enter_context(concurrent.futures.ThreadPoolExecutor(len(regions)))
    held.callback(stop.set)
    written = [writers.submit(keep_writing, region) for region in range(len(regions))]
    to, damaged = moment(), keys[::100]
    load(damaged, lambda _: BAD)
    # An item that the bad release then deleted is selected by its last state.
    for key in damaged[::50]:
        insist(endpoints[0], "DeleteItem", {"TableName": TABLE, "Key": {"id": {"S": key}}})
    period = ["--to", to, "--until", moment()]

    def status(node):
        return json.loads(get(f"{node.admin}/admin/status"))

    def rewound(node):
        operations = json.loads(get(f"{node.admin}/admin/operations"))["operations"]
        progress = [it["progress"] for it in operations if it["id"].startswith("rewind/")]
        return int(progress[0].split(", ")[1].split()[0]) if progress else 0

    # The rate makes the writes last long enough to be interrupted.
    options = [*period, *ONLY_BAD, "--rate", max(1, len(damaged) // 5), "--yes", "--in", REGIONS[0]]
    with concurrent.futures.ThreadPoolExecutor(1) as pool:
        began, first = time.monotonic(), cluster.nodes[0]
        command = pool.submit(cluster.admin, "table", "rewind", TABLE, *options)
        until("a quarter is rewound", lambda: command.done() or rewound(first) > len(damaged) / 4, patience_s)
        leader = next(it["leader"] for it in status(first)["groups"] if it.get("region") == REGIONS[0])
        endpoints[0], at_kill = regions[0]["endpoints"][leader % 3], rewound(first)
        cluster.nodes[leader - 1].process.kill()
        done, took_s = command.result(), time.monotonic() - began
    stop.set()
    others = sum(it.result() for it in written)
    print(f"{len(damaged)} of {items} items in {took_s:.1f} s beside {others} writes; killed after {at_kill}")

    assert at_kill < len(damaged)
    recreated = len(damaged[::50])
    counts = [done[name] for name in ("restored", "recreated", "deleted", "changed_later")]
    assert (done["state"], counts) == ("Completed", [len(damaged) - recreated, recreated, 0, 0])
    for endpoint in endpoints:
        until("the region has every item", lambda at=endpoint: content(at) == expected, patience_s)
    assert took_s < limit_s
