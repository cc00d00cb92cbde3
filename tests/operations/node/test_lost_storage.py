"""Storage that disappears under a running cluster must reach `admin status`."""

import json
import shutil
import subprocess

import pytest

from support.meridian import until
from support.servers import Cluster, Load


def strict_status(cluster, program):
    words = [program, "admin", "status", "--check", "--strict", "--output", "json", *cluster.tools]
    done = subprocess.run(words, text=True, capture_output=True)
    return done.returncode, json.loads(done.stdout.splitlines()[-1])


@pytest.mark.soak(minutes=1)
def test_a_node_without_its_data_directory_is_reported_and_leads_nothing(program, folder, held):
    cluster = Cluster.start(program, folder, held)
    until("the cluster is healthy", lambda: strict_status(cluster, program)[0] == 0)
    with Load(cluster.endpoint, "lost") as load:
        shutil.move(folder / "data-1", folder / "aside")
        until("the status fails", lambda: strict_status(cluster, program)[0] != 0)
        (finding,) = strict_status(cluster, program)[1]["disk_findings"]
        assert (finding["node"], finding["condition"]) == (1, "lost")

        def leaders():
            return {partition["leader"] for partition in strict_status(cluster, program)[1]["partitions"]}

        until("the other nodes lead", lambda: leaders() <= {2, 3})
        load.go_on()
        (folder / "aside").rename(folder / "data-1")
        until("the status passes again", lambda: strict_status(cluster, program)[0] == 0)
    cluster.verify(program, load)
