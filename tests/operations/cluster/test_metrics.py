"""The lifetime of metric series."""

import os
import signal

import pytest

from support.console import REGIONS, playground
from support.meridian import create_table, get, insist, put, until

INDEX = {
    "IndexName": "by-id",
    "KeySchema": [{"AttributeName": "id", "KeyType": "HASH"}],
    "Projection": {"ProjectionType": "KEYS_ONLY"},
}


@pytest.mark.ci
def test_series_end_with_their_subjects(program, folder):
    with playground(program, folder) as cluster:
        first, kept, lost = (region["nodes"][0] for region in cluster.cluster["regions"])
        endpoint = cluster.endpoint()

        def wait_for(present, absent=()):
            def holds():
                page = get(f"{first['admin']}/metrics")
                return all(text in page for text in present) and not any(text in page for text in absent)

            until(f"the metrics have {present} and lack {absent}", holds)

        cluster.create_global_table("shared")
        for table in "altered", "deleted", "kept":
            create_table(endpoint, table, GlobalSecondaryIndexes=[INDEX])
            put(endpoint, table, "a", ask=insist)
        staying = ['table="kept",index="by-id"', f'peer="{kept["id"]}"']
        staying += [f'{label}="{REGIONS[1]}"' for label in ("region", "origin")]
        ending = ['table="deleted"', 'table="altered",index="by-id"', f'peer="{lost["id"]}"']
        ending += [f'{label}="{REGIONS[2]}"' for label in ("region", "origin")]
        wait_for(staying + ending)

        insist(endpoint, "DeleteTable", {"TableName": "deleted"})
        updates = [{"Delete": {"IndexName": "by-id"}}]
        insist(endpoint, "UpdateTable", {"TableName": "altered", "GlobalSecondaryIndexUpdates": updates})
        os.kill(lost["pid"], signal.SIGKILL)
        until("the region is Lost", lambda: cluster.admin("region", "fail", REGIONS[2]))
        wait_for([f'meridian_region_lost{{region="{REGIONS[2]}"}} 1'])
        until("the region is removed", lambda: cluster.admin("region", "remove", REGIONS[2], "--force"))
        wait_for(staying, ending)
