"""Runs deploy/terraform with OpenTofu and the AWS provider, both from conda-forge.

The test has a network namespace of its own, and the provider comes from a mirror in the file system.
"""

import contextlib
import http.server
import json
import os
import re
import shutil
import subprocess
import threading

import pytest

from support.meridian import ROOT

OPENTOFU, PROVIDER = "1.11.5", "6.46.0"
REGISTRY = "registry.opentofu.org"
US, EU, AP = REGIONS = ("us-east-1", "eu-west-1", "ap-northeast-1")
STRONG_TABLE = """
resource "aws_dynamodb_table" "locks" {
  name         = "locks"
  billing_mode = "PAY_PER_REQUEST"
  hash_key     = "id"

  stream_enabled   = true
  stream_view_type = "NEW_AND_OLD_IMAGES"

  attribute {
    name = "id"
    type = "S"
  }

  replica {
    region_name      = "eu-west-1"
    consistency_mode = "STRONG"
  }

  global_table_witness {
    region_name = "ap-northeast-1"
  }
}
"""


@pytest.fixture
def tools():
    """Installs both below target/. The first setup runs outside the namespace, where it can download them."""
    prefix = ROOT / os.environ.get("CARGO_TARGET_DIR", "target") / f"opentofu-{OPENTOFU}-aws-{PROVIDER}"
    if not (prefix / "installed").exists():
        shutil.rmtree(prefix, ignore_errors=True)
        packages = ["-c", "conda-forge", f"opentofu={OPENTOFU}", f"terraform-provider-aws={PROVIDER}"]
        subprocess.run(["micromamba", "create", "-qy", "-p", prefix, *packages], check=True)
        (prefix / "installed").touch()
    return prefix


@pytest.fixture
def other_services():
    """An endpoint for every AWS service that the example does not configure. Nothing may call it."""
    calls = []

    class Recorder(http.server.BaseHTTPRequestHandler):
        def log_request(self, *_):
            calls.append(f"{self.requestline} {self.headers.get('Authorization')}")

    with http.server.HTTPServer(("127.0.0.1", 0), Recorder) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield f"http://127.0.0.1:{server.server_port}"
        server.shutdown()
    assert not calls


class Example:
    """A copy of the example, and the variables that it is run with."""

    def __init__(self, tools, folder, cluster, other_services):
        self.program, self.folder = tools / "bin/tofu", folder / "example"
        self.folder.mkdir()
        for source in (ROOT / "deploy/terraform").glob("*.tf"):
            shutil.copy(source, self.folder)
        [provider] = tools.glob("plugins/*/hashicorp/aws/*/*/terraform-provider-aws*")
        mirrored = folder / "mirror" / REGISTRY / "hashicorp/aws" / PROVIDER / provider.parent.name
        mirrored.mkdir(parents=True)
        self.provider = mirrored / provider.name
        self.provider.symlink_to(provider)
        settings = folder / "tofurc"
        mirror = f'filesystem_mirror {{ path = "{folder}/mirror" }}'
        settings.write_text(f"provider_installation {{\n  {mirror}\n}}\n")
        self.environment = cluster.variables | {
            "PATH": os.environ["PATH"],
            "HOME": str(folder),
            "AWS_ENDPOINT_URL": other_services,
            "CHECKPOINT_DISABLE": "1",
            "TF_CLI_CONFIG_FILE": str(settings),
            "TF_INPUT": "0",
            "TF_VAR_endpoint": cluster.file["router_regional"],
        }

    @contextlib.contextmanager
    def one_provider_process(self):
        """OpenTofu otherwise starts the provider several times for each command, which takes 5 s each."""
        command = [self.provider, "-debug"]
        with open(self.folder / "provider.log", "w") as log:
            process = subprocess.Popen(
                command, env=self.environment, text=True, stdout=subprocess.PIPE, stderr=log
            )
        try:
            line = next(line for line in process.stdout if "TF_REATTACH_PROVIDERS=" in line)
            [address] = json.loads(re.search("'(.*)'", line)[1]).values()
            self.environment["TF_REATTACH_PROVIDERS"] = json.dumps({f"{REGISTRY}/hashicorp/aws": address})
            yield
        finally:
            process.kill()
            process.wait()

    def run(self, *words):
        command = [self.program, *words, "-no-color"]
        done = subprocess.run(
            command, cwd=self.folder, env=self.environment, text=True, capture_output=True, timeout=900
        )
        assert done.returncode == 0, f"{words} exited with {done.returncode}:\n{done.stdout}{done.stderr}"
        return done.stdout

    def apply(self, **variables):
        """Applies with changed variables, and checks that a second plan is empty."""
        self.environment |= {f"TF_VAR_{name}": json.dumps(value) for name, value in variables.items()}
        output = self.run("apply", "-auto-approve")
        assert "Warning:" not in output, output
        self.run("plan", "-detailed-exitcode")


def replicas(cluster):
    """The settings of each replica, read from the node of its region instead of through the router."""
    found = {}
    for region, node in cluster.nodes.items():
        db = cluster.client("dynamodb", node, region)
        if db.list_tables()["TableNames"]:
            table = db.describe_table(TableName="orders")["Table"]
            backups = db.describe_continuous_backups(TableName="orders")["ContinuousBackupsDescription"]
            recovery = backups["PointInTimeRecoveryDescription"]["PointInTimeRecoveryStatus"]
            tags = db.list_tags_of_resource(ResourceArn=table["TableArn"])["Tags"]
            found[region] = {
                "recovery": recovery == "ENABLED",
                "tags": {tag["Key"]: tag["Value"] for tag in tags},
            }
    return found


def check_life_cycle(example, cluster):
    example.apply()
    assert example.run("output", "-raw", "caller") == "arn:aws:iam::000000000000:user/deployer"
    expected = {it: {"recovery": it != AP, "tags": {"team": "shop"}} for it in REGIONS}
    assert replicas(cluster) == expected

    example.apply(replicas={EU: {}, AP: {}})
    expected[EU]["recovery"] = False
    assert replicas(cluster) == expected

    example.apply(replicas={EU: {}}, tags={"cost": "sales"})
    assert replicas(cluster) == {it: {"recovery": it == US, "tags": {"cost": "sales"}} for it in (US, EU)}

    example.run("destroy", "-auto-approve")
    assert replicas(cluster) == {}


@pytest.mark.soak(minutes=4)
@pytest.mark.root(namespaces=True)
@pytest.mark.requires("micromamba")
def test_a_strong_table_with_a_witness(tools, start_cluster, other_services, folder):
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    cluster = start_cluster(*REGIONS)
    example = Example(tools, folder, cluster, other_services)
    main = example.folder / "main.tf"
    main.write_text(main.read_text().partition('resource "')[0] + STRONG_TABLE)
    example.run("init")
    with example.one_provider_process():
        example.apply()
        table = cluster.client("dynamodb", cluster.nodes[EU], EU).describe_table(TableName="locks")["Table"]
        assert table["MultiRegionConsistency"] == "STRONG"
        assert [witness["RegionName"] for witness in table["GlobalTableWitnesses"]] == [AP]
        example.run("destroy", "-auto-approve")
    assert replicas(cluster) == {}


@pytest.mark.soak(minutes=6)
@pytest.mark.root(namespaces=True)
@pytest.mark.requires("micromamba")
def test_the_example_manages_each_replica(tools, start_cluster, other_services, folder, nodes=1):
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    cluster = start_cluster(*REGIONS, nodes=nodes)
    example = Example(tools, folder, cluster, other_services)
    example.run("fmt", "-check", "-diff")
    example.run("init")
    with example.one_provider_process():
        check_life_cycle(example, cluster)
