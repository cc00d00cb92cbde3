"""Who may use the console, and what a session may do."""

import json
import re
import shutil
import ssl
import subprocess
import time

import pytest

from support.console import BACKGROUND_INTERVAL_S, Visitor, dev, playground, segments, started
from support.drills.client import Client
from support.meridian import ROOT, call, free_ports, until

TABLE = {"region": "us-east-1", "table": "music", "partition_key": "id", "partition_key_type": "S"}
READS = ["dynamodb:Get*", "dynamodb:Describe*", "dynamodb:List*", "dynamodb:Scan", "dynamodb:Query"]


def add_key(cluster, folder, user, actions, *options):
    policy = folder / f"{user}-policy.json"
    statement = {"Effect": "Allow", "Action": actions, "Resource": "*"}
    policy.write_text(json.dumps({"Version": "2012-10-17", "Statement": [statement]}))
    cluster.admin("user", "add", user, *options)
    cluster.admin("policy", "put", "own", policy, "--user", user)
    key = cluster.admin("key", "add", user)
    (folder / f"{user}.json").write_text(json.dumps(key))
    for region in range(len(cluster.cluster["regions"])):
        client = Client(cluster.endpoint(region), None, key["access_key_id"], key["secret_access_key"])
        until("the key is known", lambda client=client: client.call("ListTables", {}))
    return key


def signed_in(url, key):
    visitor = Visitor(url)
    until("the key is accepted", lambda: visitor.sign_in(key).status == 303)
    return visitor


@pytest.mark.ci
def test_foreign_requests_are_refused(program, folder):
    with dev(program, folder) as node:
        visitor, tables = (
            Visitor(node.url),
            lambda: call(node.line.split()[1], "ListTables", {})["TableNames"],
        )
        form = visitor.get("/tables/new")
        assert "default-src 'none'" in form.headers["Content-Security-Policy"]
        assert "unsafe" not in form.headers["Content-Security-Policy"]
        foreign = {"Host": "console.example"}
        assert visitor.get("/tables", foreign).status == 421
        assert visitor.post("/do/create-table", foreign, **TABLE).status == 421
        for headers in {"Origin": "http://127.0.0.1:1"}, {"Origin": "null"}, {"Sec-Fetch-Site": "cross-site"}:
            assert visitor.post("/do/create-table", headers, **TABLE).status == 403
        assert visitor.post("/do/create-table", csrf="", **TABLE).status == 403
        assert visitor.get("/do/create-table", csrf=visitor.csrf, **TABLE).status == 404
        assert visitor.get("/review/create-table", csrf=visitor.csrf, **TABLE).status == 200
        assert tables() == []
        assert visitor.post("/do/create-table", {"Origin": node.url.rstrip("/")}, **TABLE).status == 303
        assert tables() == ["music"]

        review = visitor.get("/review/remove", node="1", confirm="node 1")
        assert 'value="node 1"' not in review.body, "a link supplied the confirmation"
        assert visitor.post("/do/remove", node="--force", confirm="node --force").status == 404


@pytest.mark.ci
def test_sign_in_behind_a_proxy_that_terminates_tls(program, folder):
    with playground(program, folder, "--require-access-keys", regions=1) as cluster:
        key = add_key(cluster, folder, "reader", READS)
        form = {"key_id": key["access_key_id"], "secret": key["secret_access_key"]}
        flags = ["--cluster", cluster.data / "cluster.json", "--host", "console.example"]
        with started(program, folder, "console", *flags) as console:
            visitor = Visitor(console.url.replace("console.example", "127.0.0.1"))
            browser = {"Host": "console.example", "Origin": "https://console.example"}
            proxied = browser | {"X-Forwarded-Proto": "https"}
            for headers in browser, proxied:
                visitor.get("/sign-in", headers)
                response = visitor.post("/sign-in", headers, **form)
                assert response.status == 303, response.text
                assert response.headers["Set-Cookie"].endswith("; Secure")
                assert visitor.get("/tables/new", {"Host": "console.example"}).status == 200
            for foreign in (
                {"Origin": "http://console.example"},
                {"Origin": "https://console.example:8443"},
                {"Origin": "https://other.example"},
                {"Origin": "https://localhost", "Host": "localhost"},
            ):
                assert "other origins" in visitor.post("/sign-in", proxied | foreign, **form).text, foreign


@pytest.mark.ci
def test_a_proxy_for_a_cluster_without_access_keys_admits_only_the_token(program, folder):
    with playground(program, folder, regions=1) as cluster:
        flags = ["--cluster", cluster.data / "cluster.json", "--host"]
        with started(program, folder, "console", *flags, "console.example") as console:
            assert "only the token" in (folder / "console.log").read_text()
            url, public = console.url.replace("console.example", "127.0.0.1"), {"Host": "console.example"}
            owner, stranger = Visitor(url), Visitor(url)
            for headers in public, {}:
                assert stranger.get("/tables", headers).status == 403
                assert stranger.post("/do/create-table", headers, **TABLE).status == 403
            refused = stranger.sign_in({"access_key_id": "invented", "secret_access_key": "invented"})
            assert refused.status == 403 and "single-use URL that the console printed" in refused.text
            assert stranger.get("/", public, token="guess").status == 403
            assert call(cluster.endpoint(), "ListTables", {})["TableNames"] == []

            assert owner.get(f"/?{owner.url.query}", public).status == 303
            assert owner.get("/tables/new", public).status == 200
            assert owner.post("/do/create-table", public, **TABLE).status == 303
            assert stranger.get(f"/?{stranger.url.query}", public).status == 403
        with started(program, folder, "console", *flags, "console.localhost") as console:
            assert "console.localhost" in console.url and "token" not in console.url


@pytest.mark.ci
def test_a_key_can_do_only_what_it_may(program, folder, monkeypatch):
    with playground(program, folder, "--require-access-keys", regions=2) as cluster:
        reader = add_key(cluster, folder, "reader", READS, "--admin", "read")
        writer = add_key(cluster, folder, "writer", ["dynamodb:*"])
        everything = add_key(cluster, folder, "root", ["dynamodb:*"], "--admin", "operate")
        client = Client(cluster.endpoint(), None, writer["access_key_id"], writer["secret_access_key"])
        client.create_table("music", [])
        item = {"id": {"S": "a"}}
        client.call("PutItem", {"TableName": "music", "Item": item})
        assert Visitor(cluster.url).get("/tables").status == 403

        # Whoever starts this console may do everything, by a file and by the environment.
        monkeypatch.setenv("AWS_ACCESS_KEY_ID", everything["access_key_id"])
        monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", everything["secret_access_key"])
        flags = ["--cluster", cluster.data / "cluster.json", "--access-key-file", folder / "root.json"]
        with started(program, folder, "console", *flags) as console:
            owner, late = Visitor(console.url), Visitor(console.url)
            assert owner.get(f"/?{owner.url.query}").status == 303
            assert late.get(f"/?{late.url.query}").status == late.get("/nodes").status == 403
            assert late.sign_in(reader | {"secret_access_key": "wrong"}).status == 403
            until("the owner sees the table", lambda: "music" in owner.get("/tables").text)

            visitor = signed_in(console.url, reader)
            until("the reader sees the nodes", lambda: "Ready" in visitor.get("/nodes").text)
            assert "/item?" in visitor.get("/items", table="music").body
            assert 'permission "operate"' in visitor.get("/replication").text
            music = {"region": "us-east-1", "table": "music", "confirm": "music"}
            region = {"region": "eu-west-1", "confirm": "eu-west-1"}
            for action, form in {
                "create-table": TABLE | {"table": "other"},
                "add-replica": music | {"replica": "eu-west-1"},
                "make-strong": music | {"second": "eu-west-1", "third": "us-east-1"},
                "make-regional": music | {"second": "eu-west-1", "third": "us-east-1", "confirm": "music"},
                "enable-recovery": music,
                "create-backup": music | {"name": "backup"},
                "restore": music | {"target": "other"},
                "save-item": music | {"item": '{"id": {"S": "b"}}'},
                "delete-item": music | {"key": json.dumps(item)},
                "statement": music | {"statement": "DELETE FROM music WHERE id = 'a'"},
                "evacuate": region,
                "fail-back": region,
                "mark-lost": region,
                "start-node": {"node": "1"},
                "protect": music | {"replica": "eu-west-1"},
                "drill": {"region": "us-east-1", "confirm": "us-east-1", "scenario": "region-loss"},
                "stop-drill": {"id": "1"},
                "split": music | {"partition": "16"},
                "set-rpo": music | {"limit": "10s"},
                "move-table": music | {"anywhere": "true"},
                "share-reads": music | {"off": "true"},
                "cancel-operation": {"id": "drain/1", "confirm": "drain/1"},
                "drain": {"node": "1", "confirm": "node 1"},
                "remove": {"node": "1", "confirm": "node 1"},
            }.items():
                response = visitor.post(f"/do/{action}", **form)
                assert response.status == 403, f"{action}: {response.text}"
                denial = "AccessDeniedException|requires the operator permission"
                assert re.search(denial, response.text), action
            assert client.call("Scan", {"TableName": "music"})["Items"] == [item]
            assert client.call("ListTables", {})["TableNames"] == ["music"]
            assert {one["state"] for one in cluster.admin("status")["regions"]} == {"Active"}

            # A key without operator permissions sees items, but nothing that was polled for others.
            application = signed_in(console.url, writer)
            for path in "/nodes", "/replication", "/drills", "/report", "/operations", "/readiness":
                assert application.get(path).status == 403, path
            for path in "/events", "/node?id=1", "/table/history?table=music":
                assert (application.get(path).status, visitor.get(path).status) == (403, 200), path
            assert "Partitions" not in application.get("/table", table="music").text
            saved = application.post("/do/save-item", **music, item='{"id": {"S": "private"}}')
            job = saved.headers["Location"].rsplit("=", 1)[1]
            assert "private" in application.get("/job", id=job).text
            assert visitor.get("/job", id=job).status == 404

            cluster.admin("key", "off", reader["access_key_id"])
            until("the disabled key sees nothing", lambda: visitor.get("/nodes").status == 403)
            until("the owner sees no outage", lambda: "Needs attention" in owner.get("/badge").text)
            cookie = application.cookie
            application.post("/sign-out")
            assert application.get("/tables", {"Cookie": cookie}).status == 403


@pytest.mark.soak(minutes=3)
def test_the_recording_does_not_borrow_the_key_of_a_user_who_has_left(program, folder):
    with playground(program, folder, "--require-access-keys", regions=1) as cluster:
        reader = add_key(cluster, folder, "reader", READS, "--admin", "read")
        writer = add_key(cluster, folder, "writer", ["dynamodb:*"])
        client = Client(cluster.endpoint(), None, writer["access_key_id"], writer["secret_access_key"])
        flags = ["--cluster", cluster.data / "cluster.json", "--access-key-file"]
        for own, may_read in ("reader", True), ("writer", False):
            with started(program, folder, "console", *flags, folder / f"{own}.json") as console:
                visitor = signed_in(console.url, reader)
                until("the cluster is polled", lambda visitor=visitor: "Ready" in visitor.get("/nodes").text)
                time.sleep(BACKGROUND_INTERVAL_S)
                client.create_table(f"of-{own}", [])
                time.sleep(3 * BACKGROUND_INTERVAL_S)
                events = visitor.get("/events")
                assert (f"table of-{own} was created" in events.text) == may_read
                assert ("records only nodes and routers" in events.text) != may_read
                assert "unreachable" not in events.text
                assert segments(visitor.get("/node", id="1").body, "Memory") == 1


@pytest.mark.soak(minutes=3)
def test_an_operator_key_runs_a_drill_and_a_failback(program, folder):
    with playground(program, folder, "--require-access-keys") as cluster:
        key = add_key(cluster, folder, "operator", ["dynamodb:*"], "--admin", "operate")
        (folder / "scenarios").mkdir()
        (folder / "scenarios/own.toml").write_text((ROOT / "deploy/drills/region-crash.toml").read_text())
        flags = ["--cluster", cluster.data / "cluster.json", "--scenarios", folder / "scenarios"]
        with started(program, folder, "console", *flags) as console:
            visitor, region = signed_in(console.url, key), {"region": "us-east-1", "confirm": "us-east-1"}
            assert visitor.post("/do/drill", scenario="../scenarios/own", **region).status == 404
            assert visitor.get("/review/drill", scenario="own", **region).status == 200

            def finished(action, **form):
                job = visitor.post(f"/do/{action}", **region, **form).headers["Location"]
                until(f"{action} has ended", lambda: "Running for" not in visitor.get(job).text, 300)
                text = visitor.get(job).text
                assert key["secret_access_key"] not in text
                return text

            drill = finished("drill", scenario="region-loss")
            assert "Passed" in drill and "sends no signals" in drill, drill
            assert "Done" in finished("evacuate")
            assert "Done" in finished("fail-back")


@pytest.mark.soak
@pytest.mark.root(namespaces=True)
def test_another_address_requires_tls_and_access_keys(program, folder):
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    for words in ["ca", "test"], ["client", "admin", "--host", "localhost"]:
        subprocess.run([program, "cert", *words], cwd=folder, check=True, stdout=subprocess.DEVNULL)
    tls = ["--tls-cert", folder / "admin.crt", "--tls-key", folder / "admin.key"]
    file = folder / "data/cluster.json"
    exposed = ["--cluster", file, "--listen", f"0.0.0.0:{free_ports(1)[0]}", "--host", "localhost"]

    def refusal(*words):
        result = subprocess.run(
            [program, "console", *map(str, words)], capture_output=True, text=True, timeout=60
        )
        assert result.returncode == 1
        return result.stderr

    with playground(program, folder, regions=1):
        assert "requires TLS" in refusal(*exposed)
        assert "node 1 accepts unsigned requests" in refusal(*exposed, *tls)
    shutil.rmtree(folder / "data")
    with playground(program, folder, "--require-access-keys", regions=1) as cluster:
        key = add_key(cluster, folder, "reader", READS, "--admin", "read")
        with started(program, folder, "console", *exposed, *tls) as console:
            assert "token" not in console.url
            assert Visitor(console.url).get("/").status == 400
            visitor = Visitor(console.url, ssl.create_default_context(cafile=folder / "ca.crt"))
            assert visitor.get("/nodes").status == 403
            assert "; Secure" in visitor.sign_in(key).headers["Set-Cookie"]
            until("the nodes are shown", lambda: visitor.get("/nodes").status == 200)
