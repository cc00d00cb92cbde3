"""`admin readiness` predicts what clients see after the loss of a region, and `admin status` reports it."""

import collections
import concurrent.futures
import contextlib
import json
import random
import signal
import socket
import time

import pytest

from support.generated_clusters import (
    MARKER,
    RPO_LIMIT_S,
    Cluster,
    Router,
    Shape,
    Table,
    generate,
    marker,
)
from support.meridian import Failed, call, get, insist, put, until
from support.servers import add_replica

# Until then, a table can still be within its RPO limit.
SETTLE_S = RPO_LIMIT_S + 3
# How long a table must refuse writes to count as down, and how long a predicted recovery may take.
DOWN_S, SERVED_S_MAX = 5, 60


def lose(cluster, region, how=signal.SIGKILL):
    for node in cluster.nodes_of(region):
        node["server"].process.send_signal(how)


def is_served(endpoint, table, created_in, seconds):
    """Whether a write reaches the same table as before, with its data, within this time."""
    update = {"TableName": table, "Key": MARKER, "UpdateExpression": "ADD writes :one"}
    values = {":one": {"N": "1"}} | ({":region": {"S": created_in}} if created_in else {})
    condition = "created_in = :region" if created_in else "attribute_exists(created_in)"
    update |= {"ConditionExpression": condition, "ExpressionAttributeValues": values}
    deadline = time.monotonic() + seconds
    while time.monotonic() < deadline:
        with contextlib.suppress(Failed, OSError):
            call(endpoint, "UpdateItem", update)
            return True
        time.sleep(0.25)
    return False


def compare(cluster, lost, how):
    """Loses a region, and returns its prediction and the differences from what the clients see."""
    routers = {f"http://{one['admin']}": f"http://{one['client']}" for one in cluster.routers}
    names = sorted({table.name for table in cluster.shape.tables})
    before = {(name, admin): marker(url, name) for name in names for admin, url in routers.items()}
    [predicted] = cluster.admin("readiness", lost)["regions"]
    rows = {row["table"]: row for row in predicted["tables"]}
    assert sorted(rows) == names
    lose(cluster, lost, how)
    time.sleep(SETTLE_S)

    def difference(client):
        name, admin = client
        expected = admin not in rows[name]["failing_routers"]
        seen = is_served(routers[admin], name, before[client], SERVED_S_MAX if expected else DOWN_S)
        return seen != expected and f"{name} is {'served' if seen else 'down'} through {admin}: {rows[name]}"

    with concurrent.futures.ThreadPoolExecutor(len(before)) as pool:
        differences = list(filter(None, pool.map(difference, before)))
    for row in predicted["routers"]:
        actual = json.loads(get(f"{row['router']}/admin/router/status"))["region"]
        if row["traffic_then"] not in (None, actual):
            differences.append(f"a router has moved to {actual}: {row}")
    if not differences:
        follow_commands(cluster, lost, rows.values(), routers)
    return predicted, differences


def follow_commands(cluster, lost, rows, routers):
    """Runs the predicted commands, except for failbacks, and waits until their tables are served."""
    survivor = next(region for region in cluster.shape.regions if region != lost)
    for row in rows:
        if row["outlook"] == "needs_operator" and "failback" not in row["command"]:
            for command in row["command"].split(" && "):
                cluster.admin(*command.split()[2:], at=survivor)
            endpoint, name = routers[row["failing_routers"][0]], row["table"]
            until(f"the command has helped: {row}", lambda at=endpoint, name=name: not put(at, name, "after"))


@pytest.mark.soak(minutes=10)
def test_the_prediction_matches_reality(program, folder, clusters=20, first_seed=1):
    outlooks, ready, wrong = collections.Counter(), 0, []
    for seed in range(first_seed, first_seed + clusters):
        dice, began = random.Random(seed), time.monotonic()
        shape = generate(dice)
        lost = dice.choice([*shape.regions, shape.routers[0].regions[0]])
        how = dice.choice([signal.SIGKILL, signal.SIGSTOP])
        print(f"seed {seed}: {how.name} for {lost} in {shape}", flush=True)
        with contextlib.ExitStack() as held:
            predicted, differences = compare(Cluster(program, folder / str(seed), held, shape), lost, how)
        counts = collections.Counter(row["outlook"] for row in predicted["tables"])
        outlooks, ready = outlooks + counts, ready + predicted["is_ready"]
        wrong += [f"seed {seed}: {line}" for line in differences]
        print(
            f"  {dict(counts)}, {len(differences)} differences, {time.monotonic() - began:.0f} s", flush=True
        )
    print(f"{clusters} clusters, of which {ready} were ready; tables: {dict(outlooks)}")
    assert not wrong, "\n".join(wrong)
    if clusters >= 20:
        assert len(outlooks) == 4 and 0 < ready < clusters, "the clusters are too much alike"


def settings_for_consumers(folder, held):
    """An archive, and a destination that is never called."""
    listener = held.enter_context(socket.create_server(("127.0.0.1", 0)))
    (folder / "archive").mkdir()
    (folder / "archive.key").touch(0o600)
    (folder / "archive.key").write_text("a1" * 32)
    archive = {"archive_dir": f"{folder}/archive", "archive_key_file": f"{folder}/archive.key"}
    return archive | {"destinations.hook.url": f"http://127.0.0.1:{listener.getsockname()[1]}/"}


@pytest.mark.ci
def test_readiness_and_status_name_what_stops_with_a_region(program, folder, held):
    tables = [Table("orders", ["a", "b"], write_region="a"), Table("local", ["a"])]
    shape = Shape(dict.fromkeys("abc", 1), "manual", tables, [Router(list("abc"), leave_after_ms=5_000)])
    cluster = Cluster(program, folder / "cluster", held, shape, settings_for_consumers(folder, held))
    protect = {"TableName": "orders", "DeletionProtectionEnabled": True}
    insist(cluster.endpoint("a"), "UpdateTable", protect)
    trigger = ["mail", "--table", "orders", "--destination", "hook", "--allow-missing-stream"]
    cluster.admin("trigger", "create", *trigger, "--in", "a")
    plan = 'name = "yearly"\ntables = ["orders"]\nschedules = ["0 3 1 1 *"]\nretention = { last = 2 }\n'
    (folder / "plan.toml").write_text(plan)
    cluster.admin("backup", "plan", "apply", folder / "plan.toml")

    def is_predicted():
        done = cluster.run("readiness", "a", "--check")
        [loss] = json.loads(done.stdout).get("regions") or [None]
        return loss and (
            done.returncode == 1
            and [(one["table"], one["outlook"], one["command"]) for one in loss["tables"]]
            == [("local", "unavailable", None), ("orders", "needs_operator", "meridian admin region fail a")]
            and [one["name"] for one in loss["stopping"]] == ["mail", "yearly"]
            and [one["protection"] for one in loss["missing_protections"]] == ["deletion protection"]
            and [one["traffic_then"] for one in loss["routers"]] == ["b"]
        )

    until("the loss of a is predicted", is_predicted)
    cluster.admin("readiness", "c", "--check")
    assert "the cluster has a, b, c" in cluster.run("readiness", "mars").stderr
    gauges = ['meridian_readiness_ready{lost_region="a"} 0', 'meridian_readiness_ready{lost_region="c"} 1']
    gauges.append('meridian_readiness_tables{lost_region="a",outlook="needs_operator"} 1')
    metrics = f"http://{cluster.nodes_of('b')[0]['admin']}/metrics"
    until("the gauges agree", lambda: all(gauge in get(metrics) for gauge in gauges))

    lose(cluster, "a")
    expected = {
        "problems": ["writes to table orders fail", "writes to table local fail"],
        "concerns": ["delivery has stopped in a for trigger mail", "backup plan yearly has stopped in a"],
    }

    def reported():
        status = cluster.admin("status")
        return all(words in str(status[kind]) for kind in expected for words in expected[kind]) and status

    status = until("the status names everything that has stopped", reported)
    assert status["problems"][0].endswith("meridian admin region fail a"), status["problems"]


def require_keys(cluster, program, region_in_arn):
    """Restarts the nodes with one access key, whose policy names this region."""
    statement = {"Effect": "Allow", "Action": "dynamodb:*"}
    statement["Resource"] = f"arn:aws:dynamodb:{region_in_arn}:000000000000:table/*"
    (cluster.folder / "shop.json").write_text(json.dumps({"Version": "2012-10-17", "Statement": statement}))
    keys = cluster.folder / "keys.toml"
    keys.touch(0o600)
    keys.write_text(
        '[[credential]]\naccess_key_id = "shop"\nsecret_access_key = "hush"\npolicy_files = ["shop.json"]\n'
    )
    for node in cluster.nodes:
        config = cluster.folder / f"node-{node['id']}.toml"
        if "credentials_file" not in config.read_text():
            config.write_text(f'credentials_file = "{keys}"\n{config.read_text()}')
        node["server"].replace(program)


@pytest.mark.soak(minutes=2)
def test_the_strict_check_passes_only_if_the_application_would_work(program, folder, held):
    tables = [Table("orders", ["a", "b"]), Table("stock", ["a", "c"]), Table("local", ["a"])]
    shape = Shape(dict.fromkeys("abc", 1), "manual", tables, [Router(list("abc"), leave_after_ms=600_000)])
    cluster = Cluster(program, folder / "cluster", held, shape)

    def concerns():
        return str(cluster.admin("readiness", "a")["regions"][0]["concerns"])

    def conditions():
        return {one["table"]: one["condition"] for one in cluster.admin("readiness")["assessments"]}

    def is_strictly_ready():
        return cluster.run("readiness", "a", "--check", "--strict").returncode == 0

    expected = {"local": "single_copy", "orders": "protected", "stock": "protected"}
    until("the tables are assessed", lambda: conditions() == expected)
    step = cluster.admin("readiness")["assessments"][0]["next_step"]
    assert step == "meridian protect local --regions all"
    assert "a batch or transaction that uses both would fail" in concerns()

    for table in "local", "stock":
        add_replica(cluster.endpoint("a"), "b", table)
    until("the loss of a is harmless", is_strictly_ready)

    require_keys(cluster, program, "a")
    until("the policy is reported", lambda: "b would not allow BatchGetItem" in concerns())
    assert not is_strictly_ready()
    until("the tables are at risk", lambda: set(conditions().values()) == {"at_risk"})
    require_keys(cluster, program, "*")
    until("a policy for every region passes", is_strictly_ready)
