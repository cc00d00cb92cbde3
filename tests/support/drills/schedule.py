"""The access key of a scheduled drill, as docs/operations/drill-production.md creates it."""

import re

from support.drills.handle import Cluster
from support.meridian import ROOT


def add_drill_key(cluster: Cluster) -> dict[str, str]:
    page = (ROOT / "docs/operations/drill-production.md").read_text()
    policy = cluster.folder / "drill-policy.json"
    policy.write_text(re.search(r"<<'END'\n(.*?)\nEND", page, re.S)[1])
    cluster.admin("user", "add", "drill")
    cluster.admin("policy", "put", "drill", policy, "--user", "drill")
    return cluster.admin("key", "add", "drill")
