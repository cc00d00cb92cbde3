"""`meridian admin` works while the first node of the cluster file is an empty replacement."""

import shutil

import pytest

from support.meridian import create_table, get, until
from support.region import Region


@pytest.mark.ci
def test_commands_reach_a_member(program, folder, held):
    region = Region(program, folder / "region", held, "")
    create_table(region.endpoint, "notes")
    until("every node votes", lambda: region.run("status", "--check").returncode == 0)
    empty = region.nodes[0]
    empty.stop()
    shutil.rmtree(region.folder / "data-1")
    empty.start(program)
    until("the empty node responds", lambda: get(f"{empty.admin}/health/live"))

    assert [table["name"] for table in region.admin("tables")["tables"]] == ["notes"]
    until("the members have a leader", lambda: region.run("upgrade", "finalize").returncode == 0)
    assert region.run("status", "--check").returncode != 0
