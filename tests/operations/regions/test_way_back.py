"""After a failback, write regions can return, and the tables of the outage keep their names."""

import os
import pty
import subprocess

import pytest

from support.console import REGIONS, playground
from support.meridian import Failed, call, create_table, has, insist, put, until

HOME = REGIONS[0]
RETURN = f"table move stock --to {HOME}"


def admin(cluster, *words):
    return [cluster.program, "admin", "--cluster", cluster.data / "cluster.json", *words]


def write_region(cluster):
    [route] = cluster.admin("table", "routes")["table_routes"]
    return route["write_region"]


def fail_back_on_a_terminal(cluster, reply):
    ours, theirs = pty.openpty()
    try:
        os.write(ours, reply)
        command = admin(cluster, "region", "failback", HOME)
        subprocess.run(command, stdin=theirs, stdout=theirs, stderr=theirs, check=True, timeout=120)
    finally:
        os.close(ours)
        os.close(theirs)


@pytest.mark.soak(minutes=1)
def test_a_failback_offers_to_return_the_write_regions(program, folder):
    with playground(program, folder, regions=2) as cluster:
        cluster.create_global_table("stock")
        until("the table moves", lambda: cluster.admin(*RETURN.split()))
        cluster.admin("region", "evacuate", HOME)
        command = admin(cluster, "region", "failback", HOME)
        assert RETURN in subprocess.run(command, capture_output=True, text=True, check=True).stderr
        until("the status names the table", lambda: RETURN in str(cluster.admin("status")["concerns"]))
        fail_back_on_a_terminal(cluster, b"\n")
        assert write_region(cluster) == REGIONS[1]
        fail_back_on_a_terminal(cluster, b"y\n")
        until("the table has returned", lambda: write_region(cluster) == HOME)

        until("the region is evacuated", lambda: cluster.admin("region", "evacuate", HOME))
        failback = cluster.admin("region", "failback", HOME, "--return-write-regions")
        assert failback["returned_tables"] == ["stock"]
        until("the table has returned", lambda: write_region(cluster) == HOME)
        until("the concern is gone", lambda: RETURN not in str(cluster.admin("status")["concerns"]))


@pytest.mark.soak(minutes=1)
def test_a_table_of_another_region_is_managed_through_the_router(program, folder):
    with playground(program, folder, regions=2) as cluster:
        router, name = cluster.cluster["router"], {"TableName": "sessions"}
        create_table(cluster.endpoint(1), "sessions")
        until("the table is listed", lambda: call(router, "ListTables", {})["TableNames"] == ["sessions"])
        put(router, "sessions", "kept")
        create_table(router, "sessions")
        assert has(router, "sessions", "kept")
        assert call(cluster.endpoint(), "ListTables", {})["TableNames"] == []

        arn = {"ResourceArn": insist(router, "DescribeTable", name)["Table"]["TableArn"]}
        tags = [{"Key": "team", "Value": "web"}]
        insist(router, "TagResource", arn | {"Tags": tags})
        until("the tag is shown", lambda: call(router, "ListTagsOfResource", arn)["Tags"] == tags)
        ttl = {"TimeToLiveSpecification": {"Enabled": True, "AttributeName": "expires"}}
        insist(router, "UpdateTimeToLive", name | ttl)

        created = insist(router, "CreateBackup", name | {"BackupName": "copy"})
        backup = {"BackupArn": created["BackupDetails"]["BackupArn"]}
        until("the backup is complete", lambda: "AVAILABLE" in str(call(router, "DescribeBackup", backup)))
        assert len(insist(router, "ListBackups", name)["BackupSummaries"]) == 1
        with pytest.raises(Failed, match="TableAlreadyExistsException"):
            call(router, "RestoreTableFromBackup", backup | {"TargetTableName": "sessions"})
        insist(router, "RestoreTableFromBackup", backup | {"TargetTableName": "restored"})
        until("the restored table serves", lambda: has(router, "restored", "kept"))

        insist(router, "DeleteTable", name)
        until("the table is gone", lambda: call(router, "ListTables", {})["TableNames"] == ["restored"])
