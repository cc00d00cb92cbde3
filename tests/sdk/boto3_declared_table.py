"""A global table as tools keep it that are told what is to be, not what to do: after each
change everything that was declared is read back, and nothing may differ, or the tool would want
to change it again for ever.

Usage: boto3_declared_table.py ENDPOINT REPLICA_REGION=ENDPOINT ...

The order of calls is the one of Terraform's provider for AWS: the caller's identity; the table, its time
to live and its recovery, then one replica after the other; settings, each kind in a call of its own;
replicas before the table when it goes. The settings of a replica are signed for its region, so
all endpoints may be the router's regional listener.
"""

import sys
import time

import boto3
from botocore.exceptions import ClientError

from waiting import until

BUSY = ("ResourceInUseException", "LimitExceededException", "ThrottlingException")


class Table:
    def __init__(self, name, endpoint, region):
        self.client = boto3.client("dynamodb", endpoint_url=endpoint, region_name=region)
        self.name = name

    def retried(self, call, **arguments):
        """Calls again while the table is busy."""
        answer = []

        def done():
            try:
                answer.append(getattr(self.client, call)(TableName=self.name, **arguments))
            except ClientError as error:
                code, text = error.response["Error"]["Code"], str(error)
                if code not in BUSY and "Backups are being enabled" not in text:
                    raise
            return answer

        until(f"{call} is taken", done)
        return answer[0]

    def settled(self):
        """Waits as the provider does: for the table, its indexes and its replicas."""

        def done():
            try:
                table = self.client.describe_table(TableName=self.name)["Table"]
            except self.client.exceptions.ResourceNotFoundException:
                return False
            states = [table["TableStatus"]]
            states += [one["IndexStatus"] for one in table.get("GlobalSecondaryIndexes", [])]
            states += [one["ReplicaStatus"] for one in table.get("Replicas", [])]
            return set(states) == {"ACTIVE"}

        until("everything is ACTIVE", done)

    def create(self, wanted):
        self.client.create_table(
            TableName=self.name,
            AttributeDefinitions=[
                {"AttributeName": "id", "AttributeType": "S"},
                {"AttributeName": "at", "AttributeType": "N"},
            ],
            KeySchema=[{"AttributeName": "id", "KeyType": "HASH"}],
            BillingMode="PROVISIONED",
            ProvisionedThroughput=units(wanted["units"]),
            GlobalSecondaryIndexes=[
                {
                    "IndexName": "by-at",
                    "KeySchema": [{"AttributeName": "at", "KeyType": "HASH"}],
                    "Projection": {"ProjectionType": "KEYS_ONLY"},
                    "ProvisionedThroughput": units(wanted["index_units"]),
                }
            ],
            StreamSpecification={"StreamEnabled": True, "StreamViewType": wanted["stream"]},
            DeletionProtectionEnabled=wanted["protected"],
            TableClass=wanted["class"],
            Tags=[{"Key": key, "Value": value} for key, value in wanted["tags"].items()],
        )
        self.settled()
        ttl = {"AttributeName": wanted["ttl"], "Enabled": True}
        self.retried("update_time_to_live", TimeToLiveSpecification=ttl)
        self.recover(wanted)
        for region in wanted["replicas"]:
            self.replica("Create", region)

    def recover(self, wanted):
        enabled = {"PointInTimeRecoveryEnabled": wanted["recovery"]}
        self.retried("update_continuous_backups", PointInTimeRecoverySpecification=enabled)

    def replica(self, action, region):
        self.retried("update_table", ReplicaUpdates=[{action: {"RegionName": region}}])
        self.settled()

    def change(self, **settings):
        self.retried("update_table", **settings)
        self.settled()

    def shown(self):
        """What the provider reads back, in the form in which it was declared."""
        table = self.client.describe_table(TableName=self.name)["Table"]
        index = table["GlobalSecondaryIndexes"][0]
        ttl = self.client.describe_time_to_live(TableName=self.name)["TimeToLiveDescription"]
        backups = self.client.describe_continuous_backups(TableName=self.name)
        backups = backups["ContinuousBackupsDescription"]["PointInTimeRecoveryDescription"]
        tags = self.client.list_tags_of_resource(ResourceArn=table["TableArn"])["Tags"]
        return {
            "units": stated(table["ProvisionedThroughput"]),
            "index_units": stated(index["ProvisionedThroughput"]),
            "stream": table["StreamSpecification"]["StreamViewType"],
            "protected": table["DeletionProtectionEnabled"],
            "class": table.get("TableClassSummary", {}).get("TableClass", "STANDARD"),
            "tags": {tag["Key"]: tag["Value"] for tag in tags},
            "ttl": ttl.get("AttributeName"),
            "recovery": backups["PointInTimeRecoveryStatus"] == "ENABLED",
            "replicas": sorted(one["RegionName"] for one in table.get("Replicas", [])),
        }


def units(both):
    return {"ReadCapacityUnits": both[0], "WriteCapacityUnits": both[1]}


def stated(throughput):
    return (throughput["ReadCapacityUnits"], throughput["WriteCapacityUnits"])


def change_one_replica(table, endpoints):
    """A replica's own settings are changed in its region, and no other replica changes."""
    changed, *others = [Table(table.name, endpoints[region], region) for region in sorted(endpoints)]
    for replica in (changed, *others):
        replica.settled()

    def own_settings():
        shown = [replica.shown() for replica in (changed, table, *others)]
        return [(one["recovery"], one["protected"]) for one in shown]

    before = own_settings()
    assert before[0] == (False, False), before
    changed.recover({"recovery": True})
    changed.change(DeletionProtectionEnabled=True)
    after = own_settings()
    assert after == [(True, True), *before[1:]], (before, after)
    changed.change(DeletionProtectionEnabled=False)
    changed.recover({"recovery": False})


def main():
    endpoints = dict(argument.split("=", 1) for argument in sys.argv[2:])
    replicas = sorted(endpoints)
    caller = boto3.client("sts", endpoint_url=sys.argv[1], region_name="us-east-1").get_caller_identity()
    assert caller["Account"] == "000000000000", caller
    table = Table(f"declared-{time.time_ns()}", sys.argv[1], "us-east-1")
    wanted = {
        "units": (5, 6),
        "index_units": (7, 8),
        "stream": "NEW_AND_OLD_IMAGES",
        "protected": False,
        "class": "STANDARD",
        "tags": {"team": "a", "cost": "b"},
        "ttl": "expires",
        "recovery": True,
        "replicas": replicas,
    }

    def same(**changed):
        wanted.update(changed)
        shown = table.shown()
        differing = {name: (wanted[name], shown[name]) for name in wanted if shown[name] != wanted[name]}
        assert not differing, f"declared and shown: {differing}"

    table.create(wanted)
    same()
    change_one_replica(table, endpoints)
    same()
    table.change(DeletionProtectionEnabled=True)
    same(protected=True)
    table.change(DeletionProtectionEnabled=False)
    same(protected=False)
    table.change(TableClass="STANDARD_INFREQUENT_ACCESS")
    same(**{"class": "STANDARD_INFREQUENT_ACCESS"})
    table.change(ProvisionedThroughput=units((9, 10)))
    same(units=(9, 10))
    index = {"IndexName": "by-at", "ProvisionedThroughput": units((11, 12))}
    table.change(GlobalSecondaryIndexUpdates=[{"Update": index}])
    same(index_units=(11, 12))
    arn = table.client.describe_table(TableName=table.name)["Table"]["TableArn"]
    table.client.untag_resource(ResourceArn=arn, TagKeys=["cost"])
    table.client.tag_resource(ResourceArn=arn, Tags=[{"Key": "team", "Value": "c"}])
    same(tags={"team": "c"})
    table.recover({"recovery": False})
    same(recovery=False)
    table.replica("Delete", replicas[0])
    same(replicas=replicas[1:])
    for region in replicas[1:]:
        table.replica("Delete", region)
    table.retried("delete_table")
    table.client.get_waiter("table_not_exists").wait(TableName=table.name, WaiterConfig={"Delay": 1})
    print("a declared table is what was declared")


if __name__ == "__main__":
    main()
