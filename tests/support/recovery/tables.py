"""Reads and changes the items and settings of a table, through a node of one region."""

import contextlib
import dataclasses
import json
import time

from support.meridian import call, create_table, insist, until
from support.servers import INDEX

STREAM = {"StreamEnabled": True, "StreamViewType": "NEW_AND_OLD_IMAGES"}
TIME_TO_LIVE = "expires"
PRINCIPAL = "arn:aws:iam::000000000000:user/intern"
INDEX_NAME = INDEX["GlobalSecondaryIndexes"][0]["IndexName"]


@dataclasses.dataclass(frozen=True)
class Table:
    endpoint: str
    region: str
    name: str

    @property
    def arn(self):
        return f"arn:aws:dynamodb:{self.region}:000000000000:table/{self.name}"

    def ask(self, operation, **request):
        return insist(self.endpoint, operation, {"TableName": self.name, **request})

    def describe(self):
        return self.ask("DescribeTable")["Table"]

    def exists(self):
        return self.name in table_names(self.endpoint)

    def await_active(self):
        until(f"{self.arn} is active", lambda: self.exists() and self.describe()["TableStatus"] == "ACTIVE")

    def create(self):
        create_table(self.endpoint, self.name, StreamSpecification=STREAM, **INDEX)
        expiry = {"Enabled": True, "AttributeName": TIME_TO_LIVE}
        self.ask("UpdateTimeToLive", TimeToLiveSpecification=expiry)

    def label(self, label):
        """Sets a tag and a policy from which a test can tell whose settings a table has."""
        tags = [{"Key": "label", "Value": label}]
        insist(self.endpoint, "TagResource", {"ResourceArn": self.arn, "Tags": tags})
        policy = json.dumps(policy_of(label, self.arn))
        insist(self.endpoint, "PutResourcePolicy", {"ResourceArn": self.arn, "Policy": policy})

    def enable_recovery(self):
        enabled = {"PointInTimeRecoveryEnabled": True}
        self.ask("UpdateContinuousBackups", PointInTimeRecoverySpecification=enabled)

    def recovery(self):
        described = self.ask("DescribeContinuousBackups")["ContinuousBackupsDescription"]
        return described["PointInTimeRecoveryDescription"]

    def await_archived(self, second=None):
        """Waits until a time, by default the present, can be restored."""
        second = second or time.time()
        until(f"{self.arn} is archived", lambda: self.recovery().get("LatestRestorableDateTime", 0) > second)

    def replicas(self):
        """The status of the table in each other region."""
        listed = self.describe().get("Replicas", [])
        return {one["RegionName"]: one["ReplicaStatus"] for one in listed if one["RegionName"] != self.region}

    def items(self, **how):
        """The attribute `writer` of each item, by its id."""
        page = self.ask("Scan", **(how or {"ConsistentRead": True}))
        assert "LastEvaluatedKey" not in page
        return {item["id"]["S"]: item["writer"]["S"] for item in page["Items"]}

    def await_items(self, expected):
        """Waits for replication, and for the index."""
        for how in {}, {"IndexName": INDEX_NAME}:
            with contextlib.suppress(AssertionError):
                until("the items arrive", lambda how=how: self.items(**how) == expected, 30)
            check_equal(f"the items of {self.arn} {how or ''}", self.items(**how), expected)

    def settings(self):
        arn = {"ResourceArn": self.arn}
        described = self.describe()
        tags = insist(self.endpoint, "ListTagsOfResource", arn)["Tags"]
        return {
            "indexes": [one["IndexName"] for one in described.get("GlobalSecondaryIndexes", [])],
            "stream": described.get("StreamSpecification"),
            "time to live": self.ask("DescribeTimeToLive")["TimeToLiveDescription"].get("AttributeName"),
            "recovery": self.recovery()["PointInTimeRecoveryStatus"],
            "tags": {tag["Key"]: tag["Value"] for tag in tags},
            "policy": json.loads(insist(self.endpoint, "GetResourcePolicy", arn)["Policy"]),
        }

    def check(self, items, label, has_time_to_live=True, has_recovery=True):
        """The table has exactly these items and the settings of that label, and its policy protects it."""
        check_equal(f"the items of {self.arn}", self.items(), items)
        self.await_items(items)
        expected = {
            "indexes": [INDEX_NAME],
            "stream": STREAM,
            "time to live": TIME_TO_LIVE if has_time_to_live else None,
            "recovery": "ENABLED" if has_recovery else "DISABLED",
            "tags": {"label": label},
            "policy": policy_of(label, self.arn),
        }
        check_equal(f"the settings of {self.arn}", self.settings(), expected)


def check_equal(what, found, expected):
    differences = [
        f"{key} is {found.get(key)}, not {expected.get(key)}"
        for key in sorted(found | expected)
        if found.get(key) != expected.get(key)
    ]
    assert not differences, f"{what} differ: {'; '.join(differences)}"


def table_names(endpoint):
    return set(call(endpoint, "ListTables", {})["TableNames"])


def policy_of(label, arn):
    denial = {"Effect": "Deny", "Principal": {"AWS": PRINCIPAL}, "Action": "dynamodb:DeleteItem"}
    return {"Version": "2012-10-17", "Statement": [{"Sid": label, **denial, "Resource": arn}]}
