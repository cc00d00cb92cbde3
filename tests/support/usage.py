"""Reads what servers have used: CPU time, memory, messages and Raft entries."""

import collections
import json
import pathlib
import re
import time
import urllib.request

SAMPLE = re.compile(r"^meridian_(\w+)(?:\{(.*)\})? (\S+)$", re.M)
LABEL = re.compile(r'(\w+)="(.*?)"')


def precise_cpu_seconds(pid):
    """Reads the CPU-time clock of a process, which is finer than `/proc`; see clock_getcpuclockid(3)."""
    return time.clock_gettime(~pid << 3 | 2)


def reset_peak_memory(pid):
    pathlib.Path(f"/proc/{pid}/clear_refs").write_text("5")


def status_mb(pid, field):
    """Reads an amount of memory from the status file of a process."""
    status = pathlib.Path(f"/proc/{pid}/status").read_text()
    return int(re.search(rf"^{field}:\s*(\d+)", status, re.M)[1]) * 1024 / 1e6


def peak_memory_mb(pid):
    """The most memory that a process has had resident."""
    return status_mb(pid, "VmHWM")


def private_memory_mb(pid):
    """The resident memory without mapped files, such as the binary, which the kernel can reclaim."""
    return status_mb(pid, "RssAnon")


def sent(samples):
    """The `messages` and `bytes` that a node has sent, and the `calls` among the messages.

    Raft's messages follow from the entries and the heartbeats, so they are not counted as calls.
    """
    counts = collections.Counter()
    for name, labels, value in samples:
        if labels.get("direction") != "sent":
            continue
        if name == "transport_bytes_total":
            counts["bytes"] += value
        elif name == "transport_messages_total":
            counts["messages"] += value
            counts["calls"] += 0 if labels["kind"] in ("raft", "answer") else value
    return counts


class NodeReader:
    """Reads the admin listener of a node."""

    def __init__(self, admin, secret=None, tls=None):
        self.admin, self.tls = admin, tls
        self.headers = {"x-meridian-secret": secret} if secret else {}

    def page(self, path):
        request = urllib.request.Request(self.admin + path, headers=self.headers)
        with urllib.request.urlopen(request, timeout=60, context=self.tls) as response:
            return response.read().decode()

    def samples(self):
        """The name, labels and value of each series."""
        found = SAMPLE.findall(self.page("/metrics"))
        return [(name, dict(LABEL.findall(labels)), float(value)) for name, labels, value in found]

    def total(self, name):
        return sum(value for series, _, value in self.samples() if series == name)

    def partitions(self):
        """The partitions of the node's own region."""
        status = json.loads(self.page("/admin/status"))
        return [it for it in status["partitions"] if it["region"] == status["region"]]

    def log_indexes(self):
        """The applied log index of each partition, by the node's address and the partition's id."""
        indexes = {(self.admin, it["partition"]): it["applied"] or 0 for it in self.partitions()}
        return collections.Counter(indexes)
