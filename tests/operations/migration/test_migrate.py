"""`meridian migrate` between Meridian and Meridian, and between Meridian and moto."""

import base64
import concurrent.futures
import hashlib
import json
import os
import subprocess
import sys
import time
import urllib.request

import pytest

from support.figures import Figures
from support.meridian import create_table, free_ports, insist, until
from support.migration import (
    Migrate,
    Proxy,
    at,
    by_id,
    changing,
    content,
    described,
    dev,
    error,
    fill,
    items,
    refusal,
    result,
    stream,
)
from support.region import Region

KEY_ID, SECRET = "AKIAMIGRATION0000001", "a-secret-of-the-target-0123456789abcdefg"
EVERY_TYPE = {
    "s": {"S": 'é"\n'},
    "n": {"N": "12345678901234567890123456789012345678"},
    "b": {"B": "/wA="},
    "sets": {"M": {"s": {"SS": ["a"]}, "n": {"NS": ["1.5"]}, "b": {"BS": ["AQ=="]}}},
    "l": {"L": [{"BOOL": False}, {"NULL": True}, {"S": ""}]},
}


def expiry(endpoint, table):
    description = insist(endpoint, "DescribeTimeToLive", {"TableName": table})["TimeToLiveDescription"]
    return description.get("AttributeName")


def enable_expiry(call, table):
    specification = {"Enabled": True, "AttributeName": "expires"}
    call("UpdateTimeToLive", {"TableName": table, "TimeToLiveSpecification": specification})


@pytest.mark.ci
def test_a_live_table_through_faults_splits_and_kills(program, folder, held):
    source, admin = held.enter_context(dev(program, folder / "source", "--partitions", 2))
    target, _ = held.enter_context(dev(program, folder / "target", "--partitions", 1))
    index = {
        "IndexName": "by-n",
        "KeySchema": [{"AttributeName": "n", "KeyType": "HASH"}],
        "Projection": {"ProjectionType": "KEYS_ONLY"},
    }
    attributes = [{"AttributeName": "id", "AttributeType": "S"}, {"AttributeName": "n", "AttributeType": "N"}]
    tags = [{"Key": "team", "Value": "shop"}]
    settings = {"GlobalSecondaryIndexes": [index], "Tags": tags, "DeletionProtectionEnabled": True}
    create_table(source, "orders", AttributeDefinitions=attributes, **settings, **stream())
    enable_expiry(at(source), "orders")
    fill(source, "orders", items(1500, padding={"S": "x" * 400}, **EVERY_TYPE))
    proxies = Proxy(source, held), Proxy(target, held)
    migrate = Migrate(program, folder, proxies[0].url, proxies[1].url, "orders")

    def split():
        words = [program, "admin", "--endpoint", admin, "partition", "split", "orders"]
        subprocess.run(words, check=True, stdout=subprocess.DEVNULL)

    with changing(at(source), "orders", keys=300):
        migrate.start("--read-capacity", 16)
        progress = migrate.wait_for("it copies", lambda it: it["copied_items"] > 0)
        migrate.kill()
        assert progress["phase"] == "copying", "the read limit slows the copy down"
        split()
        migrate.start()
        migrate.wait_until_following()
        assert "another `meridian migrate`" in refusal(migrate.run())
        assert "still being written" in refusal(migrate.finish("--timeout", "1s"))
        assert expiry(target, "orders") is None
        split()
        migrate.kill()
        migrate.start()
        migrate.wait_until_following()
    finished = result(migrate.finish())
    assert migrate.process.wait(60) == 0

    expected = by_id(at(source), "orders")
    assert by_id(at(target), "orders") == expected
    assert finished["compared_items"] == len(expected)
    copy = described(target, "orders")
    assert [one["IndexName"] for one in copy["GlobalSecondaryIndexes"]] == ["by-n"]
    assert (
        copy["DeletionProtectionEnabled"] and copy["StreamSpecification"] == stream()["StreamSpecification"]
    )
    assert insist(target, "ListTagsOfResource", {"ResourceArn": copy["TableArn"]})["Tags"] == tags
    assert expiry(target, "orders") == "expires"
    assert len(proxies[0].faults + proxies[1].faults) == 7
    assert "ListTagsOfResource" not in proxies[1].operations
    assert all(
        name.startswith(("Describe", "Get", "List", "Scan", "BatchGet")) for name in proxies[0].operations
    )
    assert result(migrate.finish())["phase"] == "finished"


@pytest.mark.ci
def test_differences_keep_the_migration_from_finishing(program, folder, endpoint):
    create_table(endpoint, "orders", **stream("KEYS_ONLY"))
    enable_expiry(at(endpoint), "orders")
    fill(endpoint, "orders", items(50))
    migrate = Migrate(program, folder, endpoint, endpoint, "orders=copy")
    with changing(at(endpoint), "orders", keys=20):
        migrate.start()
        migrate.wait_for("changes are applied", lambda it: it["applied_changes"] > 0)
    # An extra item and a missing one leave the counts equal. An expired one is no difference.
    expired = {"id": {"S": "old"}, "expires": {"N": str(int(time.time()) - 60)}}
    fill(endpoint, "copy", [{"id": {"S": "extra"}}, {"id": {"S": "k30"}, "n": {"N": "1"}}, expired])
    insist(endpoint, "DeleteItem", {"TableName": "copy", "Key": {"id": {"S": "k31"}}})
    expected = {("extra", "only_in_target"), ("k30", "different"), ("k31", "only_in_source")}
    for done in migrate.finish(), migrate.verify():
        differences = json.loads(done.stdout.splitlines()[0])["differences"]
        assert {(json.loads(one["key"])["id"]["S"], one["kind"]) for one in differences} == expected
        assert "differ" in refusal(done)
    assert expiry(endpoint, "copy") is None

    insist(endpoint, "DeleteItem", {"TableName": "copy", "Key": {"id": {"S": "extra"}}})
    fill(endpoint, "orders", [{"id": {"S": key}, "n": {"N": "2"}} for key in ("k30", "k31")])
    until("the migration has resumed", lambda: migrate.verify().returncode == 0)
    assert result(migrate.finish())["settings"] == ["stream", "time to live"]


@pytest.mark.ci
@pytest.mark.parametrize("proof", [(), ("--disable-stream",)])
def test_a_write_after_the_end_fails_a_repeated_migration(program, folder, endpoint, proof):
    create_table(endpoint, "orders", **stream())
    fill(endpoint, "orders", items(5))
    migrate = Migrate(program, folder, endpoint, endpoint, "orders=copy")
    migrate.start()
    migrate.wait_until_following()
    result(migrate.finish(*proof))
    assert migrate.process.wait(60) == 0
    fill(endpoint, "orders", [{"id": {"S": "later"}}])
    for done in migrate.run(), migrate.finish(*proof):
        assert ("differ now" if proof else "has been written since") in refusal(done)


@pytest.mark.soak
def test_a_stream_that_a_failed_finish_disabled_proves_nothing(program, folder, endpoint, held):
    create_table(endpoint, "orders", **stream())
    proxy = Proxy(endpoint, held, fault_rate=0)
    migrate = Migrate(program, folder, proxy.url, endpoint, "orders=copy")
    migrate.start()
    migrate.wait_until_following()
    migrate.kill()
    denied = error("AccessDeniedException")
    proxy.intercept = lambda operation, *_: operation == "DescribeContinuousBackups" and denied
    assert "--without-recovery" in refusal(migrate.finish("--disable-stream"))

    fill(endpoint, "orders", items(1))
    assert "differ" in refusal(migrate.finish("--disable-stream", "--without-recovery"))
    fill(endpoint, "copy", items(1))
    assert result(migrate.finish("--disable-stream", "--without-recovery"))["compared_items"] == 1


@pytest.mark.ci
def test_a_write_during_the_proof_finishes_no_table(program, folder, endpoint, held):
    for table in "orders", "quiet":
        create_table(endpoint, table, **stream())
    proxy = Proxy(endpoint, held, fault_rate=0)
    migrate = Migrate(program, folder, proxy.url, endpoint, "orders=orders2", "quiet=quiet2")
    migrate.start()
    state = folder / "state"
    until(
        "both follow", lambda: sum('"following"' in it.read_text() for it in state.glob("*/state.json")) == 2
    )
    migrate.kill()

    def write_during(wanted):
        def write(operation, request, _key):
            if operation == wanted and request["TableName"] == "orders":
                # A record's time is truncated to seconds.
                time.sleep(1 if wanted == "UpdateTable" else 0)
                fill(endpoint, "orders", [{"id": {"S": str(time.time_ns())}}])

        proxy.intercept = write

    write_during("Scan")
    assert "still being written" in refusal(migrate.finish())
    write_during("UpdateTable")
    assert "while its stream was being disabled" in refusal(migrate.finish("--disable-stream"))
    assert "may be incomplete" in refusal(migrate.finish("--disable-stream"))
    write_during(None)
    fill(endpoint, "quiet", items(1))
    assert "differ" in refusal(migrate.finish())


@pytest.mark.ci
def test_the_end_of_a_disabled_stream_is_not_inferred_from_empty_pages(program, folder, endpoint, held):
    create_table(endpoint, "orders")
    proxy = Proxy(endpoint, held, fault_rate=0)
    migrate = Migrate(program, folder, proxy.url, endpoint, "orders=copy")
    assert "--enable-stream" in refusal(migrate.run())
    assert insist(endpoint, "ListTables", {})["TableNames"] == ["orders"]
    migrate.start("--enable-stream")
    migrate.wait_until_following()
    migrate.kill()
    fill(endpoint, "orders", items(100))
    later_pages = []

    def withhold(operation, request, _key):
        later_pages.extend([1] * (operation == "GetRecords" and proxy.operations["UpdateTable"] > 1))
        if operation == "GetRecords" and len(later_pages) < 20:
            return 200, {"Records": [], "NextShardIterator": request["ShardIterator"]}

    proxy.intercept = withhold
    assert result(migrate.finish("--disable-stream"))["compared_items"] is None
    assert by_id(at(endpoint), "copy") == by_id(at(endpoint), "orders")
    for table in "orders", "copy":
        assert not described(endpoint, table).get("StreamSpecification", {}).get("StreamEnabled")


@pytest.mark.ci
def test_refusals_and_gaps(program, folder, endpoint, held):
    for table in "orders", "occupied", "expiring", "streaming":
        create_table(endpoint, table, **stream())
    for table in "orders", "occupied":
        fill(endpoint, table, items(3))
    enable_expiry(at(endpoint), "expiring")
    create_table(endpoint, "numbered", AttributeDefinitions=[{"AttributeName": "id", "AttributeType": "N"}])
    proxy = Proxy(endpoint, held, fault_rate=0)
    migrate = Migrate(program, folder, proxy.url, endpoint)
    for tables, message in [
        (["orders=new", "orders=occupied"], "contains items"),
        (["orders=expiring"], "has time to live"),
        (["orders=streaming"], "has a stream"),
        (["orders=numbered"], "has the key"),
        (["orders"], "the same table"),
        (["absent"], "table absent does not exist"),
        (["orders=new", "occupied=new"], "more than once"),
    ]:
        assert message in refusal(migrate.run(*tables))
    assert "contains no migration" in refusal(migrate.finish("orders=new"))
    assert "new" not in insist(endpoint, "ListTables", {})["TableNames"]

    migrate.start("orders=new")
    migrate.wait_until_following()
    migrate.kill()
    assert "another source table" in refusal(migrate.run("occupied=new"))
    for failing, name in ("GetRecords", "TrimmedDataAccess"), ("GetShardIterator", "ResourceNotFound"):
        proxy.intercept = lambda operation, *_, it=(failing, name): (
            operation == it[0] and error(f"{it[1]}Exception")
        )
        assert "has a gap" in refusal(migrate.run("orders=new"))
        assert "has a gap" in refusal(migrate.finish("orders=new"))
    proxy.intercept = lambda *_: None
    insist(endpoint, "UpdateTable", {"TableName": "orders", "StreamSpecification": {"StreamEnabled": False}})
    assert "was disabled" in refusal(migrate.run("orders=new"))
    fill(endpoint, "orders", items(4))
    assert "may be incomplete" in refusal(migrate.finish("orders=new", "--disable-stream"))
    assert "differ" in refusal(migrate.finish("orders=new"))


@pytest.mark.ci
def test_each_side_has_its_own_credentials(program, folder, held):
    (folder / "keys").write_text(
        f'[[credential]]\naccess_key_id = "{KEY_ID}"\nsecret_access_key = "{SECRET}"\n'
    )
    (folder / "keys").chmod(0o600)
    secured, _ = held.enter_context(dev(program, folder / "target", "--credentials", folder / "keys"))
    source, _ = held.enter_context(dev(program, folder / "source"))
    create_table(source, "orders", **stream())
    proxy = Proxy(source, held, fault_rate=0)
    (folder / "process.py").write_text(
        "import datetime, json, time\n"
        "expires = datetime.datetime.now(datetime.timezone.utc) + datetime.timedelta(seconds=2)\n"
        "key = {'AccessKeyId': str(time.time_ns()), 'SecretAccessKey': 's', 'SessionToken': 't'}\n"
        "print(json.dumps({'Version': 1, 'Expiration': expires.isoformat(), **key}))\n"
    )
    profiles = f"[profile old]\ncredential_process = {sys.executable} {folder}/process.py\n"
    profiles += "[profile sso]\nsso_session = a\n"
    (folder / "aws-config").write_bytes(profiles.replace("\n", "\r\n").encode("utf-8-sig"))
    migrate = Migrate(program, folder, proxy.url, secured, "orders")
    assert "at the target: UnrecognizedClientException" in refusal(migrate.run())
    assert "export-credentials" in refusal(migrate.run("--from-profile", "sso"))
    assert "profile absent" in refusal(migrate.run("--to-profile", "absent"))

    migrate.environment.update(TARGET_AWS_ACCESS_KEY_ID=KEY_ID, TARGET_AWS_SECRET_ACCESS_KEY=SECRET)
    proxy.keys.clear()
    migrate.start("--from-profile", "old")
    migrate.wait_until_following()
    until("expiring keys are replaced", lambda: len(proxy.keys) > 2)
    revoked = set(proxy.keys)
    proxy.intercept = lambda _operation, _request, key: key in revoked and error("ExpiredTokenException")
    fill(source, "orders", items(1))
    migrate.wait_for("the change is applied", lambda it: it["applied_changes"] == 1)
    assert KEY_ID not in proxy.keys
    migrate.kill()


@pytest.mark.soak
@pytest.mark.requires(modules=["moto"])
def test_from_moto_and_back(program, folder, endpoint, held):
    (port,) = free_ports(1)
    words = [sys.executable, "-m", "moto.server", "-H", "127.0.0.1", "-p", str(port)]
    server = held.enter_context(subprocess.Popen(words, stderr=subprocess.DEVNULL))
    held.callback(server.terminate)
    url = f"http://127.0.0.1:{port}"

    def moto(operation, request):
        headers = {
            "X-Amz-Target": f"DynamoDB_20120810.{operation}",
            "Content-Type": "application/x-amz-json-1.0",
            "Authorization": "AWS4-HMAC-SHA256 Credential=a/20270101/us-east-1/dynamodb/aws4_request",
        }
        with urllib.request.urlopen(
            urllib.request.Request(url, json.dumps(request).encode(), headers)
        ) as response:
            return json.load(response)

    until("moto responds", lambda: moto("ListTables", {}))
    definition = {
        "AttributeDefinitions": [{"AttributeName": "id", "AttributeType": "S"}],
        "KeySchema": [{"AttributeName": "id", "KeyType": "HASH"}],
        "ProvisionedThroughput": {"ReadCapacityUnits": 2000, "WriteCapacityUnits": 2000},
    }
    moto("CreateTable", {"TableName": "orders", **definition, **stream()})
    enable_expiry(moto, "orders")
    for item in items(300, **EVERY_TYPE):
        moto("PutItem", {"TableName": "orders", "Item": item})
    for source, target, names, (source_call, target_call) in [
        (url, endpoint, ("orders", "moved"), (moto, at(endpoint))),
        (endpoint, url, ("moved", "returned"), (at(endpoint), moto)),
    ]:
        migrate = Migrate(program, folder, source, target, "=".join(names))
        with changing(source_call, names[0], keys=200, interval_s=0.02):
            migrate.start()
            migrate.wait_for("changes are applied", lambda it: it["applied_changes"] > 150)
        assert result(migrate.finish())["settings"] == ["throughput limits", "stream", "time to live"]
        assert migrate.process.wait(60) == 0
        assert by_id(target_call, names[1]) == by_id(source_call, names[0])


def digest(endpoint, table):
    hashes = (
        hashlib.sha256(json.dumps(item, sort_keys=True).encode()) for item in content(at(endpoint), table)
    )
    return sum(int.from_bytes(one.digest(), "big") for one in hashes)


@pytest.mark.soak(minutes=8)
@pytest.mark.timeout(2400)
def test_a_large_table(program, folder, held, megabytes=1000, item_bytes=10_000):
    source = Region(program, folder / "source", held, "")
    target = Region(program, folder / "target", held, "")
    create_table(source.endpoint, "large", **stream())
    count = megabytes * 10**6 // item_bytes

    def load(start):
        values = (
            {"B": base64.b64encode(os.urandom(item_bytes)).decode()}
            for _ in range(start, min(start + 100, count))
        )
        fill(
            source.endpoint, "large", [{"id": {"S": f"k{start + n}"}, "v": it} for n, it in enumerate(values)]
        )

    with concurrent.futures.ThreadPoolExecutor(4) as pool:
        list(pool.map(load, range(0, count, 100)))
    migrate = Migrate(program, folder, source.endpoint, target.endpoint, "large", "--read-capacity", 0)
    peaks_mb, began = [], time.monotonic()
    with changing(at(source.endpoint), "large", keys=2000, interval_s=0.02):
        for share in 0.2, 0.6:
            migrate.start()
            migrate.wait_for("a part is copied", lambda it, at=share: it["copied_items"] > at * count, 900)
            source.admin("partition", "split", "large")
            peaks_mb.append(migrate.kill())
        migrate.start()
        migrate.wait_until_following(900)
        print(f"the copy took {time.monotonic() - began:.0f} s")
        source.admin("partition", "split", "large")
        peaks_mb.append(migrate.kill())
        migrate.start()
        migrate.wait_for("it has caught up", lambda it: it["lag_ms"] is not None and it["lag_ms"] < 3000, 900)
        peaks_mb.append(migrate.peak_mb())
    began = time.monotonic()
    finishing = subprocess.Popen(
        migrate.command(["finish"], []), env=migrate.environment, stdout=subprocess.PIPE
    )
    finished = json.load(finishing.stdout)
    _, status, usage = os.wait4(finishing.pid, 0)
    took_s = time.monotonic() - began
    assert status == 0 and migrate.process.wait(60) == 0, finished
    assert digest(source.endpoint, "large") == digest(target.endpoint, "large")
    print(f"the comparison took {finished['comparison_ms'] / 1000:.0f} s")
    with Figures() as figures:
        figures.check("the peak memory of migrate", max(peaks_mb), 200, "MB")
        figures.check("the peak memory of finish", usage.ru_maxrss / 1000, 200, "MB")
        figures.check("finish without the comparison", took_s - finished["comparison_ms"] / 1000, 5, "s")
