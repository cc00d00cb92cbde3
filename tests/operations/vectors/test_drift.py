"""The recall for vectors that are unlike those on which the index was trained, and what it costs.

Measure with a release build.
"""

import pathlib
import statistics

import numpy as np
import pytest

from support.embeddings import topic_embeddings
from support.single_node import SingleNode
from support.vectors import Table, await_cache, await_index, clustered, recall

DISTANCES = ["COSINE", "DOT_PRODUCT", "EUCLIDEAN"]
# The later vectors are fewer than the first ones, so that their number alone causes no training.
LATER_SHARE = 2 / 3
TURNS = 3


def new_area(normal, first, later):
    """Places in one country, and then in a distant city."""
    return normal(first, 2) * 2 + [51, 10], normal(later, 2) * 0.05 + [40.73, -73.99]


def gradual(normal, first, later):
    """A cluster whose center moves away at random."""
    return clustered(first, 32, 100), np.cumsum(normal(later, 32) * 0.3, axis=0) + normal(later, 32)


def near_duplicates(normal, first, later):
    return clustered(first, 32, 100), normal(1, 32) * 2 + normal(later, 32) * 0.001


def outliers(normal, first, later):
    """A few long vectors in all directions."""
    return clustered(first, 32, 100), normal(later // 20, 32) * 30


def second_topic(_, first, later):
    """Definitions of artifacts, and then of plants."""
    return topic_embeddings("artifacts")[:first], topic_embeddings("plants")[:later]


def loaded(held, program, folder, vectors, distance="EUCLIDEAN", partitions=1):
    """A node, and a table all of whose vectors it has cached."""
    node = held.enter_context(SingleNode(program, folder, partitions=partitions))
    node.create()
    table = Table(node.url, vectors.shape[1], distance)
    add(node, table, vectors)
    return node, table


def add(node, table, vectors):
    table.put(range(len(table.vectors), len(table.vectors) + len(vectors)), vectors)
    await_index(table)
    await_cache(node, table, vectors[0])


def medians_in_turns(*searches):
    """The median time of each search. The first turn only warms the caches."""
    turns = [[search()[1] for search in searches] for _ in range(1 + TURNS)]
    return [statistics.median(times) for times in zip(*turns[1:], strict=True)]


def comparable_release(request, program):
    """The program of `--released`, unless the other one is the quick build."""
    if request.config.getoption("--released") is None or pathlib.Path(program).parent.name == "debug":
        return None
    return request.getfixturevalue("released")


@pytest.mark.soak(minutes=1)
@pytest.mark.parametrize("distance", DISTANCES)
@pytest.mark.parametrize(
    "drift",
    [
        new_area,
        gradual,
        near_duplicates,
        outliers,
        pytest.param(second_topic, marks=pytest.mark.requires("apt-get", modules=["onnxruntime"])),
    ],
)
def test_recall_after_drift(program, folder, held, drift, distance, trained=11_000, queries=100):
    random = np.random.default_rng(2)
    normal = lambda *shape: random.standard_normal(shape)
    # Requests have seven digits, and the reference must see the same numbers as the node.
    phases = drift(normal, trained, int(trained * LATER_SHARE))
    first, later = (it.round(5).astype(np.float32) for it in phases)
    chosen = random.choice(len(later), queries, replace=False)
    asked, later = later[chosen], np.delete(later, chosen, axis=0)
    node, table = loaded(held, program, folder / "node", first, distance)
    add(node, table, later)
    found, ms = table.search(asked)
    share = recall(found, table.nearest(asked))
    trainings = node.metric("meridian_vector_cache_trainings_total")
    print(f"{drift.__name__}, {distance}: recall {share:.3f}, {ms:.2f} ms, {trainings:.0f} trainings")
    assert share >= 0.9


@pytest.mark.soak(minutes=2)
def test_speed(program, folder, held, request, vectors=50_000, dimensions=384, partitions=1, searches=500):
    """Compares a selective search with exact ones and, with `--released`, this program with that one."""
    asked, stored = np.split(clustered(searches + vectors, dimensions), [searches])
    _, table = loaded(held, program, folder / "node", stored, partitions=partitions)

    def search(mode, bucket=None):
        table.set_mode(mode)
        return table.search(asked[: searches // 5], bucket)

    selective_ms, exact_ms, both_ms = medians_in_turns(
        lambda: search("approximate", 7), lambda: search("exact"), lambda: search("exact", 7)
    )
    share = recall(search("approximate", 7)[0], table.nearest(asked[: searches // 5], 7))
    print(f"1 % selected: {selective_ms:.2f} ms, recall {share:.3f}")
    print(f"exact: {exact_ms:.2f} ms; exact with 1 % selected: {both_ms:.2f} ms")

    tables = {"this program": table}
    if released := comparable_release(request, program):
        _, tables["released"] = loaded(held, released, folder / "released", stored, partitions=partitions)
    times = medians_in_turns(*(lambda it=it: it.search(asked) for it in tables.values()))
    expected = table.nearest(asked[:100])
    for (name, it), ms in zip(tables.items(), times, strict=True):
        print(f"unconditional, {name}: {ms:.2f} ms, recall {recall(it.search(asked[:100])[0], expected):.3f}")
    assert share >= 0.9 and selective_ms < exact_ms
    assert times[0] <= 1.2 * times[-1]
