"""The view that an operator and an application have of a release whose pods run."""

import contextlib
import json

import boto3
import botocore.config
import botocore.exceptions

from deploy.helm.support.control_plane import wait_until
from deploy.helm.support.machines import Machines
from deploy.helm.support.pod import Pod
from deploy.helm.support.release import NAME, Release
from support.meridian import Failed
from support.servers import INDEX, TABLE, all_items

POLICY = {"Version": "2012-10-17", "Statement": {"Effect": "Allow", "Action": "dynamodb:*", "Resource": "*"}}


class Client:
    """An SDK with its standard retries, which verifies the certificate. `ask` fits `support.servers.Load`."""

    def __init__(
        self, release: Release, key: dict, service: str = "router", port: int = 8000, region: str = ""
    ):
        self.variables = {
            "AWS_ACCESS_KEY_ID": key["access_key_id"],
            "AWS_SECRET_ACCESS_KEY": key["secret_access_key"],
            "AWS_REGION": release.region,
        }
        self.sdk = boto3.client(
            "dynamodb",
            endpoint_url=f"https://{NAME}-{service}.{release.domain}:{port}",
            region_name=region or release.region,
            aws_access_key_id=key["access_key_id"],
            aws_secret_access_key=key["secret_access_key"],
            verify=str(release.authority / "ca.crt"),
            config=botocore.config.Config(proxies={}, connect_timeout=2, read_timeout=10),
        )

    def ask(self, _endpoint: object, operation: str, body: dict) -> dict:
        try:
            return getattr(self.sdk, botocore.xform_name(operation))(**body)
        except botocore.exceptions.ClientError as error:
            raise Failed(error.response["ResponseMetadata"]["HTTPStatusCode"], str(error)) from error
        except botocore.exceptions.BotoCoreError as error:
            raise OSError(str(error)) from error

    def describe(self) -> dict:
        return self.ask(None, "DescribeTable", {"TableName": TABLE})["Table"]

    def create_table(self) -> None:
        wait_until("the access key is accepted", lambda: self.ask(None, "ListTables", {}))
        keys = [{"AttributeName": "id", "KeyType": "HASH"}]
        # The SDK may have retried a request that succeeded.
        with contextlib.suppress(self.sdk.exceptions.ResourceInUseException):
            self.sdk.create_table(TableName=TABLE, BillingMode="PAY_PER_REQUEST", KeySchema=keys, **INDEX)
        wait_until("the table is active", lambda: self.describe()["TableStatus"] == "ACTIVE")

    def add_replica(self, region: str) -> None:
        update = {"TableName": TABLE, "ReplicaUpdates": [{"Create": {"RegionName": region}}]}
        is_listed = lambda: any(one["RegionName"] == region for one in self.describe().get("Replicas", []))
        wait_until("the replica exists", lambda: is_listed() or self.ask(None, "UpdateTable", update))

    def items(self) -> set[str]:
        return all_items(None, self.ask)


class Cluster:
    def __init__(self, machines: Machines, release: Release) -> None:
        self.machines, self.release = machines, release

    def pods(self, suffix: object) -> list[Pod]:
        """The pods that a node or router has had, oldest first."""
        return self.machines.history(self.release.region, f"{NAME}-{suffix}")

    def execute(self, *arguments: object, stdin: str = "", **variables: str) -> dict:
        """Runs `meridian` in the pod of the highest ready node; raises `Failed` unless it succeeds."""
        if not (ready := self.release.ready_nodes()):
            raise Failed(503, "no node is ready")
        container = self.pods(max(ready))[-1].container
        done = container.execute("meridian", "--output=json", *map(str, arguments), stdin=stdin, **variables)
        if done.returncode:
            raise Failed(done.returncode, done.stdout + done.stderr)
        return json.loads(done.stdout)

    def wait_until_healthy(self, nodes: range) -> dict:
        """Returns the status, in which the region has exactly these nodes."""
        wait_until(f"{nodes} are ready", lambda: self.release.ready_nodes() == set(nodes))
        status = {}

        def is_healthy() -> bool:
            status.update(self.execute("admin", "status"))
            return status["healthy"]

        try:
            wait_until("the cluster is healthy", is_healthy)
        except AssertionError as error:
            raise AssertionError(status.get("problems")) from error
        own = [node for node in status["nodes"] if node["region"] == self.release.region]
        assert {node["id"] for node in own if node["state"] == "Active"} == set(nodes)
        return status

    def create_key(self) -> dict:
        self.execute("admin", "user", "add", "app")
        self.execute("admin", "policy", "put", "all", "/dev/stdin", "--user", "app", stdin=json.dumps(POLICY))
        return self.execute("admin", "key", "add", "app")
