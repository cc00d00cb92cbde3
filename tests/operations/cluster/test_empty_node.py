"""`meridian admin` works while the first node of the cluster file is an empty replacement."""

import shutil
import subprocess

import pytest

from support.meridian import Failed, create_table, get, until
from support.region import Region
from support.servers import founded


def replace_with_empty(first, program, folder):
    first.stop()
    shutil.rmtree(folder / "data-1")
    first.start(program)
    until("the empty node responds", lambda: get(f"{first.admin}/health/live"))


@pytest.mark.ci
def test_commands_reach_a_member(program, folder, held):
    region = Region(program, folder / "region", held, "")
    create_table(region.endpoint, "notes")
    until("every node votes", lambda: region.run("status", "--check").returncode == 0)
    empty = region.nodes[0]
    replace_with_empty(empty, program, region.folder)

    assert [table["name"] for table in region.admin("tables")["tables"]] == ["notes"]
    until("the members have a leader", lambda: region.run("upgrade", "finalize").returncode == 0)
    assert region.run("status", "--check").returncode != 0
    with pytest.raises(Failed, match="503.*has not joined"):
        get(f"{empty.admin}/admin/runs")


@pytest.mark.ci
def test_an_access_key_that_only_the_members_know_is_accepted(program, folder, held):
    secret = folder / "secret"
    secret.write_text("ab" * 32)
    secret.chmod(0o600)
    servers, _, tools = founded(program, folder, held, secret)

    def admin(*words):
        done = subprocess.run([program, "admin", *words, "--output=json"], text=True, capture_output=True)
        return done.returncode == 0 and done.stdout

    until("every node votes", lambda: admin("status", "--check", *tools))
    assert admin("user", "add", "carol", "--admin", "operate", *tools)
    key = folder / "carol.json"
    key.write_text(admin("key", "add", "carol", *tools))
    key.chmod(0o600)
    replace_with_empty(servers[0], program, folder)
    signed = ["--cluster", folder / "cluster.json", "--access-key-file", key]
    until("a member accepts the change", lambda: admin("upgrade", "finalize", *signed))
