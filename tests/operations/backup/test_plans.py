"""Backup plans and vaults, through the command line."""

import contextlib
import hashlib
import json
import shutil
import signal

import pytest

from support.meridian import create_table, insist, put, until
from support.region import Region
from support.servers import INDEX, REGIONS

PLAN = """name = "nightly"
tables = ["prod-*"]
schedules = ["0 3 * * *"]
[retention]
daily = 7
"""
MINUTELY = """name = "minutely"
tables = ["prod-*"]
tags = { backup = "yes" }
recovery_days = 7
schedules = ["* * * * *"]
vault = "far"
restore_test = "* * * * *"
[retention]
last = 9
"""
TABLES = ("prod-orders", "prod-empty", "tagged")


def apply(region, text, *words):
    (region.folder / "plan.toml").write_bytes(text if isinstance(text, bytes) else text.encode())
    return region.run("backup", "plan", "apply", region.folder / "plan.toml", *words)


def applied(region, text, *words):
    def attempt():
        done = apply(region, text, *words)
        return done.returncode == 0 and json.loads(done.stdout)

    return until("the plan is applied", attempt)


def digest(region, table, **more):
    items, page = [], {}
    while page is not None:
        start = {"ExclusiveStartKey": page} if page else {}
        response = insist(region.endpoint, "Scan", {"TableName": table, **start, **more})
        items += [json.dumps(item, sort_keys=True) for item in response["Items"]]
        page = response.get("LastEvaluatedKey")
    return len(items), hashlib.sha256("".join(sorted(items)).encode()).hexdigest()


@pytest.mark.ci
def test_plan_files_are_checked_and_a_failing_archive_fails_only_the_strict_check(program, folder):
    key, archive = folder / "archive.key", folder / "archive"
    key.write_text("ab" * 32)
    with contextlib.ExitStack() as held:
        region = Region(
            program, folder / "one", held, f'archive_dir = "{archive}"\narchive_key_file = "{key}"\n'
        )
        create_table(region.endpoint, "prod-orders")
        assert applied(region, PLAN, "--dry-run")["selected"][0]["tables"] == ["prod-orders"]
        for wrong, named in [
            (PLAN.replace("daily", "dayly"), "unknown field `dayly`"),
            (PLAN.replace("7", "-1"), "retention.daily"),
            (PLAN.replace("0 3", "0 24"), "the hour `24`"),
            (PLAN.replace("daily = 7", ""), "must keep some backups"),
            (PLAN.replace("prod-*", "prod-?"), "matches no table"),
            (f'vault = "far"\n{PLAN}', "has no vault far"),
            (f'region = "mars"\n{PLAN}', "no region mars"),
            ("name = ", "is not TOML"),
        ]:
            done = apply(region, wrong)
            assert done.returncode == 1 and named in done.stdout + done.stderr, done
        assert region.admin("backup", "plan", "list") == {"plans": []}
        early = applied(region, PLAN.replace('"prod-*"', '"prod-*", "later"'))
        [found] = early["plan_findings"]
        assert found["severity"] == "concern" and "`later` in `tables` selects no table" in found["finding"]
        until("it is shown", lambda: region.admin("backup", "status")["plan_findings"] == [found])
        until("it is a concern", lambda: found["finding"] in region.admin("status")["concerns"])
        assert applied(region, PLAN)["plan_findings"] == []
        assert applied(region, b"\xef\xbb\xbf" + PLAN.replace("\n", "\r\n").encode())["change"] == "unchanged"

        applied(region, f"recovery_days = 3\n{PLAN}")
        until("the archive has begun", lambda: len(list(archive.glob("*/*/tables/*/p*/watermark"))) == 2)
        archive.rename(folder / "away")
        archive.write_text("not a directory")

        def concerns():
            put(region.endpoint, "prod-orders", "k", ask=insist)
            return [line for line in region.admin("status")["concerns"] if "cannot archive" in line]

        until("the status shows the failure", concerns)
        until("the plain check passes", lambda: region.run("status", "--check").returncode == 0)
        assert region.run("status", "--check", "--strict").returncode == 1

        key.write_text("cd" * 32)
        region.nodes[0].process.send_signal(signal.SIGHUP)
        log = folder / "one/node-1.log"
        until("a changed key waits for a restart", lambda: "waiting=archive_key_file" in log.read_text())


def damage_newest_copy(store, region, table):
    newest = [one for one in region.admin("backup", "list")["backups"] if one["table"] == table][-1]
    until("it is copied", lambda: region.admin("backup", "copy", newest["number"], "--vault", "far"))
    name = next(
        name
        for name in store.names("vault")
        if f"/backups/{newest['number']}/" in name and name.endswith("/000000")
    )
    body = store.client.get_object(Bucket="vault", Key=name)["Body"].read()
    store.client.put_object(Bucket="vault", Key=name, Body=body[:30] + bytes([body[30] ^ 1]) + body[31:])
    return name, body


@pytest.mark.soak(minutes=5)
@pytest.mark.timeout(1200)
@pytest.mark.requires("micromamba", modules=["boto3"])
def test_a_new_cluster_restores_every_table_from_a_locked_vault(program, folder):
    from support.seaweed import Seaweed

    with contextlib.ExitStack() as held:
        store = Seaweed(folder, held)
        store.requires_checksums = True
        vault = store.vault_settings(folder)
        region = Region(program, folder / "lost", held, store.archive_settings(folder) + vault)
        create_table(region.endpoint, "prod-orders", **INDEX)
        create_table(region.endpoint, "prod-empty")
        create_table(region.endpoint, "other")
        applied(region, MINUTELY)
        create_table(region.endpoint, "tagged", Tags=[{"Key": "backup", "Value": "yes"}])
        for number in range(400):
            item = {"id": {"S": f"k{number}"}, "writer": {"S": f"w{number % 7}"}, "text": {"S": "x" * number}}
            insist(region.endpoint, "PutItem", {"TableName": TABLES[number % 2 * 2], "Item": item})
        expected = {table: digest(region, table, ConsistentRead=True) for table in TABLES}
        store.use_key(folder, "archive-new")
        until("the rotated credentials are used", lambda: store.last_key == "archive-new")

        def rows():
            return {row["table"]: row for row in region.admin("backup", "status")["backups"]}

        def copies():
            backups = region.admin("backup", "list")["backups"]
            return [
                sum(one["table"] == table and one["vaults"] == ["far"] for one in backups) for table in TABLES
            ]

        until("each table has three copies", lambda: min(copies()) >= 3, 400)
        until("each was tested", lambda: all(row["restore_ms"] for row in rows().values()))
        print(json.dumps(rows(), indent=1))
        assert set(rows()) == set(TABLES)
        listed = insist(region.endpoint, "ListBackups", {"TableName": "tagged"})["BackupSummaries"]
        assert listed[0]["BackupName"].startswith("minutely-20")
        assert region.run("status", "--check", "--strict").returncode == 0
        assert not store.denied, "copying overwrites and deletes nothing"

        shorter = MINUTELY.replace("last = 9", "last = 1").replace('["* * * * *"]', '["0 0 29 2 *"]')
        refused = apply(region, shorter)
        assert refused.returncode == 1 and "repeat with --yes" in refused.stderr, refused
        assert len(json.loads(refused.stdout)["expiring"]) >= 3 and min(copies()) >= 3
        applied(region, shorter, "--yes")
        until(
            "the backups expire although their copies cannot be deleted",
            lambda: store.denied and min(copies()) == 1,
            200,
        )

        name, body = damage_newest_copy(store, region, "tagged")
        error = until("the restore test fails", lambda: rows()["tagged"]["restore_test_error"], 300)
        print(error)
        assert name.removeprefix("copies/") in error
        until(
            "the alert's metric is set",
            lambda: 'meridian_restore_test_failed{table="tagged"} 1' in region.metrics(),
        )
        assert region.run("status", "--check").returncode == 0
        assert region.run("status", "--check", "--strict").returncode == 1
        store.client.put_object(Bucket="vault", Key=name, Body=body)

        cluster = region.admin("status")["cluster_id"]
        region.kill()
        shutil.rmtree(region.folder)
        for name in store.names("archive"):
            store.client.delete_object(Bucket="archive", Key=name)
        (folder / "archive.key").unlink()

        region = Region(program, folder / "new", held, vault)
        rebuild = [
            "archive",
            "rebuild",
            "--vault",
            "far",
            "--from-cluster",
            cluster,
            "--from-region",
            REGIONS[0],
        ]
        store.is_cold = True
        assert len(region.admin("archive", "list", "--vault", "far")["archived"]) >= 9
        cold = region.run(*rebuild, "--table", "tagged")
        assert cold.returncode == 1 and "are in cold storage" in cold.stdout, cold
        store.is_cold = False
        # No plan has copied `other`, so a rebuild that included it would be incomplete.
        print(region.admin(*rebuild, "--exclude", "other"))
        for table in TABLES:
            assert (
                until("it serves", lambda table=table: digest(region, table, ConsistentRead=True))
                == expected[table]
            )
        assert digest(region, "prod-orders", IndexName="by-writer") == expected["prod-orders"]
