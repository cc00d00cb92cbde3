"""Lists and splits partitions with `admin partition`, and starts a new node in a playground."""

import pytest

from support.console import playground
from support.meridian import create_table, has, insist, put, until

ITEMS = [f"secret-{number}" for number in range(40)]


@pytest.mark.ci
def test_partitions_are_listed_split_and_spread_over_a_new_node(program, folder):
    with playground(program, folder, "--partitions", 2, regions=1, nodes=3) as cluster:

        def listed(state="Active"):
            rows = cluster.admin("partition", "list", "music")["partitions"]
            return [row for row in rows if row["state"] == state]

        create_table(cluster.endpoint(), "music")
        for item in ITEMS:
            put(cluster.endpoint(), "music", item, ask=insist)
        parents = [row["partition"] for row in listed()]
        splits = cluster.admin("partition", "split", "music")["splits"]
        assert [split["partition"] for split in splits] == parents
        children = [child for split in splits for child in split["children"]]
        until("the children are listed", lambda: [row["partition"] for row in listed()] == children)
        until("they report their sizes", lambda: all(row["bytes"] for row in listed()))
        rows = listed()
        assert [row["start"] for row in rows] == ["0" * 16, *(row["end"] for row in rows[:-1])]
        assert all(len(row["start"]) == 16 for row in rows), "a boundary reveals no key"
        assert [row["parent"] for row in rows] == sorted(parents * 2)
        assert all(has(cluster.endpoint(), "music", item) for item in ITEMS)
        assert cluster.admin("status")["healthy"]

        for words, message in [
            (["list", "nothing"], "there is no table nothing in us-east-1"),
            (["split", "music", "--partition", 999], "table music has no partition 999"),
            (["split", "music", "--partition", parents[0]], "has already been split|has no partition"),
        ]:
            with pytest.raises(OSError, match=message):
                cluster.admin("partition", *words)

        cluster.admin("node", "start", 4)
        until("node 4 is added", lambda: cluster.admin("node", "add", 4))
        until("it takes half of its zone", lambda: sum(4 in row["replicas"] for row in listed()) == 2)
