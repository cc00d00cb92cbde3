"""The admin API matches its OpenAPI description, and works across releases in both directions."""

import dataclasses
import importlib
import json
import subprocess
import sys

import pytest

from support.admin_samples import record_all
from support.console import REGIONS, Visitor, playground, started
from support.meridian import ROOT, get, has, insist, put, until

HOME, AWAY = REGIONS[:2]
LISTINGS = [
    "status",
    "tables",
    "regions",
    "lag",
    "tasks",
    "conflicts orders",
    "partition list orders",
    "user list",
    "key list",
    "archive list --in us-east-1",
    "fault list",
    "cluster-file",
    "cluster init --if-needed",
]


def assert_keeps_fields(old, new, place):
    """`new` has every field of `old`, with the same type unless either is null."""
    assert old is None or new is None or type(old) is type(new), place
    if isinstance(old, dict) and new is not None:
        assert old.keys() <= new.keys(), place
        for name, value in old.items():
            assert_keeps_fields(value, new[name], f"{place}.{name}")
    elif isinstance(old, list):
        for pair in zip(old, new or [], strict=False):
            assert_keeps_fields(*pair, place)


@pytest.mark.soak(minutes=1)
@pytest.mark.requires(modules=["jsonschema"])
def test_responses_match_the_description(program, folder):
    import jsonschema

    description = json.loads((ROOT / "crates/admin/openapi.json").read_text())
    operations = {one["operationId"]: one for path in description["paths"].values() for one in path.values()}
    for name, exchange in record_all(program, folder).items():
        route, _, case = name.partition(":")
        if route == "error":
            assert exchange["response"]["code"] == case
        else:
            content = operations[route.replace("holder", "user")]["responses"]["200"]["content"]
            schema = content["application/json"]["schema"] | {"components": description["components"]}
            jsonschema.validate(exchange["response"], schema)


@pytest.mark.soak(minutes=1)
@pytest.mark.requires(modules=["openapi_python_client"])
def test_a_generated_client_evacuates_a_region_and_fails_it_back(program, folder, monkeypatch):
    with playground(program, folder, regions=2) as cluster:
        url = cluster.cluster["regions"][1]["nodes"][0]["admin"]
        (folder / "openapi.json").write_text(get(f"{url}/admin/openapi.json"))
        # The default hooks only format the code.
        (folder / "hooks.json").write_text(json.dumps({"post_hooks": []}))
        flags = "--path openapi.json --config hooks.json --meta none --output-path generated"
        subprocess.run(
            [sys.executable, "-m", "openapi_python_client", "generate", "--fail-on-warning", *flags.split()],
            cwd=folder,
            check=True,
        )
        monkeypatch.syspath_prepend(folder)
        models = importlib.import_module("generated.models")
        cluster.create_global_table("orders")
        put(cluster.endpoint(), "orders", "before", ask=insist)

        def call(operation, *path, **body):
            with importlib.import_module("generated").Client(url) as client:
                return importlib.import_module(f"generated.api.default.{operation}").sync(
                    *path, client=client, **body
                )

        def states():
            return {region.name: region.state for region in call("status").regions}

        assert states() == {HOME: "Active", AWAY: "Active"}
        refusal = call("evacuate_region", HOME, body=models.EvacuateRequest(abort="true"))
        assert refusal.code == "invalid_request" and "`abort`" in refusal.error
        evacuation = call("evacuate_region", HOME, body=models.EvacuateRequest(target=AWAY))
        assert {proof.table_name for proof in evacuation.proof} == {"orders"}
        assert states()[HOME] == "Evacuated" and has(cluster.endpoint(1), "orders", "before")
        put(cluster.endpoint(1), "orders", "meanwhile", ask=insist)
        failback = call("fail_back_region", HOME, body=models.FailbackRequest())
        assert (failback.handover, failback.stranded) == ("proven", [])
        assert states()[HOME] == "Active" and has(cluster.endpoint(), "orders", "meanwhile")


@pytest.mark.soak(minutes=1)
@pytest.mark.parametrize("old", ["tools", "nodes"])
def test_the_command_line_and_the_console_work_across_releases(program, released, folder, old):
    tools, nodes = (released, program) if old == "tools" else (program, released)
    with playground(nodes, folder, regions=2) as cluster:
        file = cluster.data / "cluster.json"

        def admin(line, binary=tools):
            return dataclasses.replace(cluster, program=binary).admin(*line.split())

        cluster.create_global_table("orders")
        put(cluster.endpoint(), "orders", "one", ask=insist)
        admin("user add alice --admin read")
        assert admin("key add alice")["user"] == "alice"
        assert admin("table set-rpo orders 1h")["nodes_that_have_not_heard"] == []
        until("the cluster is healthy", lambda: admin("status --check"))
        for line in LISTINGS:
            assert_keeps_fields(admin(line, released), admin(line, program), line)
        assert admin("cluster init --if-needed")["cluster_id"] == admin("status")["cluster_id"]
        assert admin(f"region evacuate {HOME}")["state"] == "Evacuated"
        with pytest.raises(OSError, match="not healthy"):
            admin("status --check")
        assert admin(f"region failback {HOME}")["state"] == "Active"
        subprocess.run([tools, "verify", "--cluster", file], check=True)

        # The RPO limit would stop the table in the surviving region.
        verdict = "Needs attention"
        with started(tools, folder, "console", "--cluster", file) as console:
            visitor = Visitor(console.url)
            visitor.get(f"/?{visitor.url.query}")

            def shows(path, text):
                until(f"{path} shows {text!r}", lambda: text in visitor.get(path).text)

            def perform(action):
                assert visitor.get(f"/review/{action}", region=HOME).status == 200
                assert visitor.post(f"/do/{action}", region=HOME, confirm=HOME).status == 303

            shows("/", verdict)
            shows("/nodes", admin("regions")["version"])
            shows("/tables", "orders")
            shows("/replication?table=orders", "No conflict was found in orders")
            perform("evacuate")
            shows("/", f"{HOME} is Evacuated")
            perform("fail-back")
            shows("/replication", f"Failback of {HOME}")
            shows("/", verdict)
