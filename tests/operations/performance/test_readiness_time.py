"""`admin readiness` answers quickly for thousands of tables, and wakes none of them."""

import concurrent.futures
import time

import pytest

from support.console import REGIONS, playground
from support.figures import Figures
from support.meridian import create_table, get, until
from support.servers import add_replica

# Tables are created in batches, and only while few partitions are awake: all nodes share one machine.
BATCH, AWAKE_MAX = 50, 1000
# Longer than the interval at which a node updates its gauges.
GAUGES_S = 5


def awake(node):
    lines = get(f"{node['admin']}/metrics").splitlines()
    shown = dict(line.rsplit(" ", 1) for line in lines if line.startswith("meridian_partitions"))
    return float(shown["meridian_partitions"]) - float(shown["meridian_partitions_asleep"])


@pytest.mark.soak(minutes=10)
def test_readiness_with_many_tables(program, folder, tables=2500, global_tables=250, partitions=4):
    shape = ["--partitions", partitions]
    with Figures() as figures, playground(program, folder, *shape) as cluster:
        nodes = [node for region in cluster.cluster["regions"] for node in region["nodes"]]

        def create(number):
            create_table(cluster.endpoint(), f"table{number}")
            if number < global_tables:
                add_replica(cluster.endpoint(), REGIONS[1 + number % 2], f"table{number}")

        with concurrent.futures.ThreadPoolExecutor(8) as pool:
            for first in range(0, tables, BATCH):
                list(pool.map(create, range(first, min(first + BATCH, tables))))
                until("most partitions sleep", lambda: awake(nodes[0]) < AWAKE_MAX, 600)
        time.sleep(GAUGES_S)
        until("all partitions sleep", lambda: not any(map(awake, nodes)), 600)

        seconds = []
        for _ in range(3):
            began = time.monotonic()
            regions = cluster.admin("readiness")["regions"]
            seconds.append(time.monotonic() - began)
        assert [len(region["tables"]) for region in regions] == [tables] * len(REGIONS)
        served = [row for row in regions[0]["tables"] if row["outlook"] == "fails_over"]
        assert len(served) == min(tables, global_tables)
        figures.check(f"readiness with {tables} tables, the slowest of 3", max(seconds), 3, "s")
        time.sleep(GAUGES_S)
        figures.check("awake afterwards", sum(map(awake, nodes)), 0, "replicas")
