"""The speed, recall, memory and fault tolerance of vector search. Measure with a release build."""

import os
import pathlib
import random
import re
import statistics
import subprocess
import sysconfig
import time

import numpy as np
import pytest

from support.embeddings import embeddings
from support.meridian import insist, resident_mb, until
from support.region import Region
from support.servers import REGIONS
from support.single_node import SingleNode
from support.usage import peak_memory_mb
from support.vectors import INDEX, TABLE, Table, await_cache, await_index, clustered, recall

DIMENSIONS = 384


@pytest.mark.soak(minutes=5)
@pytest.mark.requires(modules=["faiss"])
def test_against_faiss(program, folder, held, vectors=200_000, queries=200, partitions=4):
    """Prints the times, and checks the recall. The node, its client and faiss share one core."""
    import faiss

    asked, stored = np.split(clustered(queries + vectors, DIMENSIONS), [queries])
    node = held.enter_context(SingleNode(program, folder, partitions=partitions))
    node.create()
    table = Table(node.url, DIMENSIONS)
    table.put(range(vectors), stored)
    await_index(table)
    flat, hnsw = faiss.IndexFlatL2(DIMENSIONS), faiss.IndexHNSWFlat(DIMENSIONS, 16)
    flat.add(stored)
    hnsw.add(stored)
    hnsw.hnsw.efSearch = 64
    node.stop()

    cores = os.sched_getaffinity(0)
    held.callback(os.sched_setaffinity, 0, cores)
    os.sched_setaffinity(0, [min(cores)])
    faiss.omp_set_num_threads(1)
    assert node.starts()
    began = time.monotonic()
    _, first_ms = until("the index is searchable", lambda: table.search(asked[:1]))
    await_cache(node, table, asked[0])
    mb = node.metric("meridian_vector_cache_bytes") / 1e6
    print(f"first search: {first_ms:.0f} ms; {mb:.0f} MB cached after {time.monotonic() - began:.1f} s")

    def library(index):
        began = time.perf_counter()
        found = [index.search(query[None], 10)[1][0] for query in asked]
        return found, (time.perf_counter() - began) * 1000 / queries

    def meridian(mode):
        table.set_mode(mode)
        return table.search(asked)

    rounds = [(library(flat), meridian("exact"), meridian("approximate"), library(hnsw)) for _ in range(3)]
    least = {"faiss flat": 1, "exact": 0.999, "approximate": 0.95, "faiss HNSW": 0}
    for name, runs in zip(least, zip(*rounds, strict=True), strict=True):
        share = recall(runs[0][0], rounds[0][0][0])
        print(f"{name}: {statistics.median(ms for _, ms in runs):.2f} ms, recall {share:.3f}")
        assert share >= least[name]
    found, ms = table.search(asked, bucket=7)
    share = recall(found, table.nearest(asked, bucket=7))
    print(f"approximate, 1 % selected: {ms:.2f} ms, recall {share:.3f}")
    assert share >= 0.95


def sentences(count):
    """Distinct sentences from the docstrings of Python's library and of the installed packages."""
    found = set()
    roots = (pathlib.Path(sysconfig.get_path(name)) for name in ("stdlib", "purelib"))
    for path in (path for root in roots for path in sorted(root.rglob("*.py"))):
        for text in re.findall(r'"""(.*?)"""', path.read_text(errors="ignore"), re.S):
            found.update(map(str.lower, re.findall(r"[A-Z][A-Za-z ,'-]{25,120}\.", " ".join(text.split()))))
        if len(found) >= count:
            break
    return random.Random(1).sample(sorted(found), count)


@pytest.mark.soak(minutes=4)
@pytest.mark.requires(modules=["onnxruntime"])
@pytest.mark.parametrize("partitions", [1, 4])
def test_recall_of_real_embeddings(program, folder, held, partitions, vectors=20_000, queries=200):
    count = queries + vectors * 3 // 2
    asked, stored, later = np.split(embeddings(count, lambda: sentences(count)), [queries, queries + vectors])
    node = held.enter_context(SingleNode(program, folder, "index_read_wait_ms = 1000", partitions))
    node.create()
    table = Table(node.url, DIMENSIONS, "COSINE")
    for phase, keys, values in ("loaded", range(vectors), stored), ("replaced", range(vectors // 2), later):
        table.put(keys, values)
        await_index(table)
        await_cache(node, table, asked[0])
        for bucket in (None, 7):
            found, ms = table.search(asked, bucket)
            share = recall(found, table.nearest(asked, bucket))
            print(f"{partitions} partitions, {phase}, bucket {bucket}: {ms:.2f} ms, recall {share:.3f}")
            assert share >= 0.95


@pytest.mark.soak(minutes=3)
def test_index_larger_than_the_caches(program, folder, held, vectors=90_000):
    """The index is four times as large as the engine's cache and the vector cache together."""
    limit = 16 << 20
    names = ("engine_cache_bytes", "engine_memory_bytes", "vector_cache_bytes")
    node = held.enter_context(SingleNode(program, folder, "\n".join(f"{it} = {limit}" for it in names), 4))
    node.create()
    asked, stored = np.split(clustered(50 + vectors, DIMENSIONS), [50])
    table = Table(node.url, DIMENSIONS)
    table.put(range(vectors), stored)
    await_index(table)
    size = table.describe()["VectorIndexes"][0]["IndexSizeBytes"]
    assert size >= 8 * limit
    node.stop()
    assert node.starts()
    idle_mb, expected = resident_mb(node.process.pid), table.nearest(asked)
    assert recall(table.search(asked)[0], expected) >= 0.95
    until("the cache is full", lambda: node.metric("meridian_vector_cache_bytes") > limit * 0.8)
    found, ms = table.search(asked)
    peak_mb = peak_memory_mb(node.process.pid)
    print(f"index of {size / 1e6:.0f} MB: {ms:.0f} ms, {idle_mb:.0f} MB idle, {peak_mb:.0f} MB at most")
    assert recall(found, expected) >= 0.95
    assert node.metric("meridian_vector_cache_bytes") <= limit
    assert node.metric("meridian_vector_cache_trainings_total") <= 4, "the caches evict each other"
    assert peak_mb - idle_mb < 4 * limit / 1e6


@pytest.mark.soak(minutes=2)
def test_splits_a_kill_and_a_failover(program, folder, held, vectors=12_000):
    cluster = Region(program, folder / "cluster", held, "", regions=REGIONS[:2])
    table = Table(cluster.endpoint, 16)
    replica = {"TableName": TABLE, "ReplicaUpdates": [{"Create": {"RegionName": REGIONS[1]}}]}
    insist(cluster.endpoint, "UpdateTable", replica)
    statuses = lambda: {it["ReplicaStatus"] for it in table.describe().get("Replicas", [])}
    until("the replica is active", lambda: statuses() == {"ACTIVE"})
    table.put(range(vectors), clustered(vectors, 16))
    asked = clustered(10, 16, seed=2)

    def change_and_check():
        """Deletes and moves the items that the queries have just found."""
        keys = sorted({key for found in table.nearest(asked) for key in found})
        table.delete(keys[::2])
        table.put(keys[1::2], [table.vectors[key] + 100 for key in keys[1::2]])
        expected = table.nearest(asked, top_k=100)

        def is_current():
            found, _ = table.search(asked, top_k=100)
            return set().union(*found) <= table.vectors.keys() - keys and recall(found, expected) >= 0.95

        await_index(table)
        # The router spreads these over the nodes of its region.
        until("the searches show the changes", lambda: all(is_current() for _ in range(3)))

    change_and_check()
    for region in REGIONS[:2]:
        for name in (f"{TABLE}/{INDEX}", TABLE):
            cluster.admin("partition", "split", name, "--in", region)
            change_and_check()
    cluster.nodes[0].process.kill()
    change_and_check()
    cluster.nodes[0].replace(program)
    change_and_check()
    verify = [program, "verify", "--cluster", cluster.folder / "cluster.json"]
    until("the regions and their indexes agree", lambda: subprocess.run(verify).returncode == 0)
    for node in cluster.nodes[:3]:
        node.process.kill()
    change_and_check()
