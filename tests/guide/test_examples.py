"""Runs the code blocks of docs/guide against real servers, and checks what the pages say about them.

The Python examples run in CI. The other languages run in the soak, where their SDK is installed.
"""

import base64
import contextlib
import gzip
import http.server
import inspect
import json
import os
import re
import shutil
import subprocess
import sys
import threading
import types

import boto3
import pytest
from botocore.config import Config
from botocore.exceptions import ClientError

from support.meridian import ROOT, Failed, Running, call, playground, until

GUIDE = ROOT / "docs/guide"
# The languages of the blocks on each page. A block that is added to a page needs a test below,
# except a `console` block, which shows sample output.
BLOCKS = {
    "choosing-an-rpo": "sh console  python python",
    "concepts": "",
    "conflicts": "python console sh python sh sh",
    "consistency": "python",
    "errors": "python python python",
    "keys": "python python",
    "migration": "python python",
    "sdks": "sh python js java go toml rust",
    # tests/deploy/terraform runs the example from which these blocks are taken.
    "terraform": "sh hcl",
    # The shell blocks start a playground on its default ports, and are not run.
    "testing": "console sh python sh console",
    # test_tutorial.py runs this page.
    "tutorial": (
        "sh console sh console sh sh console sh console sh console sh console sh console sh console sh "
        "console sh sh console sh console sh console sh console sh sh console sh sh console sh console sh"
        " text text"
    ),
    "vector-search": "python python",
}
# Where Debian installs the sources of Go libraries.
DEBIAN_GOPATH = "/usr/share/gocode"


def blocks(page):
    """The language and the source of each code block of a page."""
    return re.findall(r"^```(\w*)\n(.*?)^```$", (GUIDE / f"{page}.md").read_text(), re.M | re.S)


def sources(page, language):
    return [source for found, source in blocks(page) if found == language]


def load(*python_sources):
    """Executes Python blocks in order, and returns what they define."""
    module = types.ModuleType("example")
    for source in python_sources:
        exec(source, vars(module))
    return module


def run(folder, *command, **variables):
    """Runs a command that must succeed, and returns its stdout."""
    done = subprocess.run(command, cwd=folder, env=os.environ | variables, text=True, capture_output=True)
    assert done.returncode == 0, f"{command} exited with {done.returncode}:\n{done.stdout}{done.stderr}"
    return done.stdout


def definition(name, *keys):
    """The parameters of a table whose keys are strings."""
    kinds = zip(keys, ("HASH", "RANGE"), strict=False)
    return {
        "TableName": name,
        "BillingMode": "PAY_PER_REQUEST",
        "AttributeDefinitions": [{"AttributeName": key, "AttributeType": "S"} for key in keys],
        "KeySchema": [{"AttributeName": key, "KeyType": kind} for key, kind in kinds],
    }


def create_table(db, name, *keys):
    db.create_table(**definition(name, *keys))
    status = lambda: db.describe_table(TableName=name)["Table"]["TableStatus"]
    until(f"{name} is active", lambda: status() == "ACTIVE")


def artist(db, name):
    return db.get_item(TableName="music", Key={"artist": {"S": name}}, ConsistentRead=True).get("Item")


@pytest.fixture(autouse=True)
def environment(monkeypatch, meridian, folder):
    """Sets the variables that the guide exports, except the endpoint, and hides the user's AWS settings."""
    for name in list(os.environ):
        if name.startswith("AWS_") or name == "DYNAMODB_ENDPOINT":
            monkeypatch.delenv(name)
    [exports] = sources("sdks", "sh")
    for name, value in re.findall(r"(AWS_\w+)=(\S+)", exports):
        monkeypatch.setenv(name, value)
    monkeypatch.setenv("AWS_EC2_METADATA_DISABLED", "true")
    monkeypatch.setenv("AWS_CONFIG_FILE", os.devnull)
    monkeypatch.setenv("AWS_SHARED_CREDENTIALS_FILE", os.devnull)
    for name in ("NO_PROXY", "no_proxy"):
        monkeypatch.setenv(name, f"127.0.0.1,{os.environ.get(name, '')}")
    (folder / "bin").mkdir()
    (folder / "bin/meridian").symlink_to(meridian)
    monkeypatch.setenv("PATH", str(folder / "bin"), prepend=os.pathsep)


@pytest.fixture(scope="module", autouse=True)
def default_session():
    """The examples use boto3's default session, which caches credentials. Other modules must not share it."""
    boto3.DEFAULT_SESSION = None
    yield
    boto3.DEFAULT_SESSION = None


@contextlib.contextmanager
def dev(meridian, *options):
    """Yields a client of a new `meridian dev`."""
    with Running(meridian, "dev", "--listen", "127.0.0.1:0", *options) as server:
        yield boto3.client("dynamodb", endpoint_url=server.line.split()[1])


@pytest.fixture
def db(meridian, environment, monkeypatch):
    """A client of the server that `DYNAMODB_ENDPOINT` names, which has the README's table."""
    with dev(meridian, "--in-memory") as client:
        monkeypatch.setenv("DYNAMODB_ENDPOINT", client.meta.endpoint_url)
        create_table(client, "music", "artist")
        yield client


@contextlib.contextmanager
def losing_one_response(db):
    """Yields a client whose first request is applied, but receives a 500 as if the leader had crashed."""
    applied = []

    class Proxy(http.server.BaseHTTPRequestHandler):
        def do_POST(self):
            request = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
            operation = self.headers["X-Amz-Target"].split(".")[1]
            try:
                status, body = 200, json.dumps(call(db.meta.endpoint_url, operation, request, timeout=60))
            except Failed as failed:
                status, body = failed.status, failed.body
            if status == 200 and not applied:
                applied.append(request)
                status, body = 500, '{"__type":"com.amazonaws.dynamodb.v20120810#InternalServerError"}'
            self.send_response(status)
            self.send_header("Content-Length", str(len(body.encode())))
            self.end_headers()
            self.wfile.write(body.encode())

    with http.server.HTTPServer(("127.0.0.1", 0), Proxy) as proxy:
        threading.Thread(target=proxy.serve_forever, args=(0.01,), daemon=True).start()
        try:
            endpoint = f"http://127.0.0.1:{proxy.server_port}"
            # The legacy mode has the shortest backoff.
            yield boto3.client("dynamodb", endpoint_url=endpoint, config=Config(retries={"mode": "legacy"}))
        finally:
            proxy.shutdown()
    assert applied


@pytest.mark.ci
def test_every_block_is_known():
    pages = [path.stem for path in GUIDE.glob("*.md")]
    assert {page: " ".join(language for language, _ in blocks(page)) for page in pages} == BLOCKS


def check_sdk_example(db, output):
    assert output == "1\n"
    assert artist(db, "Miriam Makeba")["plays"] == {"N": "1"}


@pytest.mark.ci
def test_python(db, capsys):
    load(*sources("sdks", "python"))
    check_sdk_example(db, capsys.readouterr().out)


@pytest.mark.soak
@pytest.mark.requires("node", "npm")
def test_javascript(db, folder):
    for name in ("package.json", "package-lock.json", ".npmrc"):
        shutil.copy(ROOT / "tests/sdk/js" / name, folder)
    run(folder, "npm", "ci", "--no-audit", "--no-fund")
    (folder / "main.mjs").write_text(*sources("sdks", "js"))
    check_sdk_example(db, run(folder, "node", "main.mjs"))


@pytest.mark.soak
@pytest.mark.requires("java", "javac")
@pytest.mark.skipif(
    "JAVA_SDK_CLASSPATH" not in os.environ,
    reason="requires JAVA_SDK_CLASSPATH: the jars of software.amazon.awssdk:dynamodb and its dependencies",
)
def test_java(db, folder):
    (folder / "Main.java").write_text(*sources("sdks", "java"))
    check_sdk_example(db, run(folder, "java", "-cp", os.environ["JAVA_SDK_CLASSPATH"], "Main.java"))


@pytest.mark.soak(minutes=2)
@pytest.mark.requires("go")
@pytest.mark.skipif(
    not os.path.isdir(f"{DEBIAN_GOPATH}/src/github.com/aws/aws-sdk-go-v2"),
    reason="requires the Debian package golang-github-aws-aws-sdk-go-v2-dev",
)
def test_go(db, folder):
    (folder / "main.go").write_text(*sources("sdks", "go"))
    check_sdk_example(db, run(folder, "go", "run", "main.go", GO111MODULE="off", GOPATH=DEBIAN_GOPATH))


@pytest.mark.soak(minutes=3)
@pytest.mark.requires("cargo")
def test_rust(db, folder):
    """Uses the manifest and the target directory of tests/sdk/rust, so that the SDK is compiled only once."""
    manifest = (ROOT / "tests/sdk/rust/Cargo.toml").read_text()
    [dependencies] = sources("sdks", "toml")
    assert set(dependencies.splitlines()) <= set(manifest.splitlines())
    (folder / "Cargo.toml").write_text(f'{manifest}\n[[bin]]\nname = "guide"\npath = "main.rs"\n')
    shutil.copy(ROOT / "tests/sdk/rust/Cargo.lock", folder)
    (folder / "main.rs").write_text(*sources("sdks", "rust"))
    target = ROOT / os.environ.get("CARGO_TARGET_DIR", "target") / "sdk"
    check_sdk_example(db, run(folder, "cargo", "run", "--locked", "--target-dir", target))


@pytest.mark.ci
def test_pytest_fixtures():
    """Calls the fixtures directly, which is much faster than starting another pytest process."""
    page = load(*sources("testing", "python"))
    enter = lambda fixture, *arguments: contextlib.contextmanager(inspect.unwrap(fixture))(*arguments)
    with enter(page.dynamodb) as dynamodb, enter(page.table, dynamodb) as table:
        page.test_an_order_is_created_only_once(table)


@pytest.mark.soak
def test_pytest_fixtures_under_pytest(folder):
    (folder / "test_orders.py").write_text(*sources("testing", "python"))
    (folder / "pytest.ini").touch()
    assert "1 passed" in run(folder, sys.executable, "-m", "pytest", "test_orders.py", PYTEST_ADDOPTS="")


@pytest.mark.ci
def test_retries(db):
    page = load(*sources("errors", "python"))
    with losing_one_response(db) as client:
        page.count_play(client, "twice")
    # On a stalled machine a real timeout can cause a further retry.
    assert int(artist(db, "twice")["plays"]["N"]) >= 2

    with losing_one_response(db) as client:
        page.count_play_once(client, "once")
    assert artist(db, "once")["plays"] == {"N": "1"}

    with losing_one_response(db) as client:
        assert page.register(client, "new", "request-1")
    assert not page.register(db, "new", "request-2")


@pytest.mark.ci
def test_read_modify_write(db):
    put = lambda genre: db.put_item(TableName="music", Item={"artist": {"S": "a"}, "genre": {"S": genre}})

    def choose(genre):
        if genre == "jazz":
            # Another client writes between the read and the update.
            put("soul")
        return genre.upper()

    put("jazz")
    load(*sources("consistency", "python")).set_genre(db, "a", choose)
    assert artist(db, "a")["genre"] == {"S": "SOUL"}


@pytest.mark.ci
def test_ledger(db):
    page = load(sources("conflicts", "python")[0])
    create_table(db, "ledger", "account", "entry")
    page.record(db, "alice", "deposit", 500)
    page.record(db, "bob", "deposit", 7)
    with losing_one_response(db) as client:
        page.record(client, "alice", "withdrawal", -120)
    assert page.balance(db, "alice") == 380


@pytest.mark.soak
def test_reproducing_a_conflict(meridian, folder, monkeypatch):
    monkeypatch.chdir(folder)
    pause, resume, list_conflicts = sources("conflicts", "sh")
    with playground(meridian, "play", "--regions", "us-east-1,eu-west-1", "--nodes-per-region", 1) as cluster:
        endpoints = [region["endpoints"][0] for region in json.loads(cluster.line)["regions"]]
        regions = us, eu = [boto3.client("dynamodb", endpoint_url=endpoint) for endpoint in endpoints]
        create_table(us, "music", "artist")
        us.update_table(TableName="music", ReplicaUpdates=[{"Create": {"RegionName": "eu-west-1"}}])

        def is_replicated(endpoint):
            table = call(endpoint, "DescribeTable", {"TableName": "music"})["Table"]
            return {replica["ReplicaStatus"] for replica in table.get("Replicas", [])} == {"ACTIVE"}

        until("the replicas are active", lambda: all(map(is_replicated, endpoints)))
        run(folder, "sh", "-ec", pause)
        load(sources("conflicts", "python")[1])
        name = "Mulatu Astatke"
        assert "genre" in artist(us, name) and "genre" not in artist(eu, name)
        run(folder, "sh", "-ec", resume)
        winner = {"artist": {"S": name}, "country": {"S": "Ethiopia"}}
        until("the later write has won", lambda: all(artist(region, name) == winner for region in regions))
        until("the conflict is listed", lambda: name in run(folder, "sh", "-ec", list_conflicts))


@pytest.mark.soak
@pytest.mark.requires(modules=["onnxruntime"])
def test_semantic_search(db, capsys):
    page = load(*sources("vector-search", "python"))
    assert capsys.readouterr().out == "The disk of the database server is almost full.\n"
    assert page.search("ops", "lunch")[0] == "Order pizza for Friday."


@pytest.mark.ci
def test_key_design(db):
    page = load(*sources("keys", "python"))
    create_table(db, "shop", "pk", "sk")
    table = boto3.resource("dynamodb", endpoint_url=db.meta.endpoint_url).Table("shop")
    table.put_item(Item={"pk": "customer#7", "sk": "profile"})
    for customer, day in [(7, "2026-11-30"), (7, "2026-12-24"), (8, "2026-12-25"), (7, "2026-12-01")]:
        page.add_order(table, customer, day, "a")
    latest = [order["sk"] for order in page.latest_orders(table, 7, 2)]
    assert latest == ["order#2026-12-24#a", "order#2026-12-01#a"]

    ids = [f"event-{number:02}" for number in range(20)]
    for event_id in ids + ids[:5]:
        page.add_event(table, "2026-12-24", event_id)
    events = list(page.events_of(table, "2026-12-24"))
    assert sorted(event["sk"] for event in events) == ids
    assert len({event["pk"] for event in events}) > page.SHARDS / 2


@pytest.mark.ci
def test_migration(meridian, folder):
    page = load(*sources("migration", "python"))
    nested = {"M": {"B": {"B": b"\xff\0"}, "list": {"L": [{"BS": [b"b", b"a"]}, {"NS": ["2", "1"]}]}}}
    items = [{"id": {"S": f"é{number}"}, "value": nested} for number in range(30)]
    with dev(meridian, "--data-dir", folder / "data", "--partitions", 1) as db:
        create_table(db, "source", "id")
        page.write_all(db, "source", [{"PutRequest": {"Item": item}} for item in items])
        recovery = {"PointInTimeRecoveryEnabled": True}
        db.update_continuous_backups(TableName="source", PointInTimeRecoverySpecification=recovery)
        export = page.export_table(db, "source", "transfer", S3Prefix="move")
        assert export["ItemCount"] == len(items)
        page.import_table(db, export, definition("imported", "id"))
        verify = [meridian, "migrate", "verify", "--from", db.meta.endpoint_url, "--to", db.meta.endpoint_url]
        is_equal = lambda: subprocess.run([*verify, "source=imported"]).returncode == 0
        assert is_equal()

        changed, deleted = {**items[0], "more": nested}, {"id": items[1]["id"]}
        db.put_item(TableName="source", Item=changed)
        db.delete_item(TableName="source", Key=deleted)
        assert not is_equal()
        # An incremental export covers at least 15 minutes, so the test writes the data file itself.
        changes = [
            {"Keys": {"id": changed["id"]}, "OldImage": items[0], "NewImage": changed},
            {"Keys": deleted, "OldImage": items[1]},
        ]
        lines = [json.dumps(change, default=lambda raw: base64.b64encode(raw).decode()) for change in changes]
        (folder / "changes.json.gz").write_bytes(gzip.compress("\n".join(lines).encode()))
        page.apply_changes(db, "imported", folder / "changes.json.gz")
        assert is_equal()


@pytest.mark.soak
def test_setting_an_rpo_limit(meridian, folder, monkeypatch):
    monkeypatch.chdir(folder)
    with playground(meridian, "play", "--regions", "us-east-1,eu-west-1", "--nodes-per-region", 1) as cluster:
        endpoint = json.loads(cluster.line)["regions"][0]["endpoints"][0]
        db = boto3.client("dynamodb", endpoint_url=endpoint)
        create_table(db, "orders", "id")
        db.update_table(TableName="orders", ReplicaUpdates=[{"Create": {"RegionName": "eu-west-1"}}])
        status = lambda: db.describe_table(TableName="orders")["Table"]["TableStatus"]
        until("the replica is added", lambda: status() == "ACTIVE")
        run(folder, "sh", "-ec", *sources("choosing-an-rpo", "sh"), MERIDIAN_CLUSTER="play/cluster.json")


@pytest.mark.ci
def test_a_strong_table_with_a_witness(meridian, folder):
    page = load(*sources("choosing-an-rpo", "python"))
    with playground(meridian, folder / "play", "--nodes-per-region", 1, "--partitions", 2) as cluster:
        regions = json.loads(cluster.line)["regions"]
        first, second, third = (boto3.client("dynamodb", endpoint_url=one["endpoints"][0]) for one in regions)
        _, replica, witness = (one["name"] for one in regions)
        describe = lambda db: db.describe_table(TableName="locks")["Table"]
        tables = lambda db: db.list_tables()["TableNames"]
        key = {"TableName": "locks", "Key": {"id": {"S": "leader"}}, "ConsistentRead": True}

        create_table(first, "locks", "id")
        page.make_strong(first, "locks", replica, witness)
        until("the replica is active", lambda: tables(second) and describe(second)["TableStatus"] == "ACTIVE")
        listed = {"RegionName": witness, "WitnessStatus": "ACTIVE"}
        for db in first, second:
            assert describe(db)["MultiRegionConsistency"] == "STRONG"
            assert describe(db)["GlobalTableWitnesses"] == [listed]
            with pytest.raises(ClientError, match="Deletion of only one table replica"):
                db.delete_table(TableName="locks")
        assert page.acquire(second, "locks", "leader", "b")
        assert first.get_item(**key)["Item"]["holder"] == {"S": "b"}
        assert not page.acquire(first, "locks", "leader", "a")

        assert tables(third) == []
        create_table(third, "locks", "id")
        assert page.acquire(third, "locks", "leader", "c")

        page.make_regional(second, "locks", regions[0]["name"], witness)
        is_regional = lambda table: table["TableStatus"] == "ACTIVE" and "MultiRegionConsistency" not in table
        until("one region is left", lambda: is_regional(describe(second)) and not tables(first), 120)
        assert second.get_item(**key)["Item"]["holder"] == {"S": "b"}
        assert third.get_item(**key)["Item"]["holder"] == {"S": "c"}
