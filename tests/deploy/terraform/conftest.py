"""A playground with TLS and access keys, for the tests of what Terraform needs."""

import contextlib
import json
import os

import boto3
import pytest
from botocore.config import Config

from support.meridian import playground

KEY, SECRET = "AKIDDEPLOYER", "the-secret-of-the-deployer"


class Cluster:
    """`file` is the content of cluster.json."""

    def __init__(self, file, authority):
        self.file, self.authority = file, authority
        self.variables = {
            "AWS_ACCESS_KEY_ID": KEY,
            "AWS_SECRET_ACCESS_KEY": SECRET,
            "AWS_CA_BUNDLE": authority,
            "AWS_EC2_METADATA_DISABLED": "true",
            "AWS_CONFIG_FILE": os.devnull,
            "AWS_SHARED_CREDENTIALS_FILE": os.devnull,
        }
        self.nodes = {region["name"]: region["endpoints"][0] for region in file["regions"]}
        self.session = boto3.Session(KEY, SECRET)

    def client(self, service, endpoint, region, **credentials):
        config = Config(proxies={}, retries={"mode": "standard", "total_max_attempts": 10})
        return self.session.client(
            service, region, endpoint_url=endpoint, verify=self.authority, config=config, **credentials
        )


@pytest.fixture
def start_cluster(meridian, folder):
    """Returns a function that starts a cluster of the given regions."""
    keys = folder / "keys.toml"
    keys.write_text(
        f'[[credential]]\naccess_key_id = "{KEY}"\nsecret_access_key = "{SECRET}"\nuser = "deployer"\n'
    )
    with contextlib.ExitStack() as running:

        def start(*regions, nodes=1):
            shape = ["--regions", ",".join(regions), "--nodes-per-region", nodes, "--partitions", 1]
            process = playground(meridian, folder / "play", *shape, "--tls", "--credentials", keys)
            file = json.loads(running.enter_context(process).line)
            [authority] = (folder / "play").rglob("ca.crt")
            return Cluster(file, str(authority))

        yield start
