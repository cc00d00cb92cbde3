"""Turns samples into the Markdown tables of `docs/reference/figures.md`. Tested by `test_figures.py`."""

import collections
import re
import statistics
from collections.abc import Iterable, Mapping, Sequence

# The values of each figure, by its name.
Samples = Mapping[str, Sequence[float]]
# The figures of one trial of a drill, by their names in its report.
Trial = Mapping[str, float]

ETCD = "etcd"
ROUND = re.compile(r"round \d+, (?P<program>.+): (?P<row>[^:]+): (?P<value>\d+)")


def table(titles: Sequence[str], rows: Iterable[Sequence[str]]) -> str:
    line = lambda cells: f"| {' | '.join(cells)} |"
    return "\n".join([line(titles), "|---" * len(titles) + "|", *map(line, rows)])


def median(values: Sequence[float], digits: int = 0) -> str:
    return f"{statistics.median(values):,.{digits}f}"


def span(values: Sequence[float], digits: int = 0) -> str:
    return f"{min(values):,.{digits}f} to {max(values):,.{digits}f}"


def median_and_span(values: Sequence[float], digits: int = 0) -> str:
    return median(values, digits) + (f" ({span(values, digits)})" if len(values) > 1 else "")


def faults(trials_by_fault: Mapping[str, Sequence[Trial]]) -> str:
    def row(fault: str, trials: Sequence[Trial]) -> list[str]:
        columns = [[trial[name] for trial in trials] for name in ("rto_ms", "rpo_ms", "rpo_writes")]
        columns.append([trial["failed"] + trial["unknown"] for trial in trials])
        totals = [str(sum(trial[name] for trial in trials)) for name in ("lost", "lost_updates")]
        return [fault, str(len(trials)), *(f"{median(one)} / {max(one):,.0f}" for one in columns), *totals]

    titles = ["fault", "trials", "RTO, ms", "RPO, ms", "RPO, writes", "failed or timed out"]
    return table([*titles, "lost writes", "lost updates"], (row(*one) for one in trials_by_fault.items()))


def planned_moves(samples: Samples) -> str:
    moves = ["evacuation", "failback"]
    longest = [median(samples[f"median pause, {move}"]) for move in moves]
    single = [span(samples[f"median pause of a client, {move}"]) for move in moves]
    rows = [["the client that waited longest", *longest], ["a single client", *single]]
    return table(["median pause, ms", *moves], rows)


def bench_rounds(lines: Iterable[str]) -> tuple[Samples, Samples]:
    """The samples of Meridian and of etcd in the progress output of `tests/bench/run.sh --cluster`."""
    meridian, etcd = collections.defaultdict(list), collections.defaultdict(list)
    for found in filter(None, map(ROUND.fullmatch, lines)):
        samples = etcd if found["program"] == ETCD else meridian
        samples[found["row"]].append(float(found["value"]))
    return dict(meridian), dict(etcd)


def throughput(meridian: Samples, etcd: Samples) -> str:
    rates = ["puts/s", "strong gets/s"]
    cells = lambda samples, case: [median_and_span(samples[f"{rate}, {case}"]) for rate in rates]
    cases = [f"{count} partitions, at the {path}" for count in (256, 16, 4) for path in ("router", "nodes")]
    rows = [[case, *cells(meridian, case)] for case in cases]
    if etcd:
        rows.append(["etcd over gRPC", *cells(etcd, "over gRPC")])
    return table(["case", *rates], rows)


def latency(samples: Samples) -> str:
    rows = [[name, median_and_span(values, 2)] for name, values in samples.items()]
    return table(["request", "median latency, ms"], rows)


def idle_tables(samples: Samples) -> str:
    def of_nodes(resource: str) -> list[float]:
        pattern = re.compile(rf"idle node \d+, {resource}")
        return [value for name, values in samples.items() if pattern.fullmatch(name) for value in values]

    created = [median(samples[f"creating one of the {which} tables"]) for which in ("first", "last")]
    rows = [
        ["CPU use of an idle node", f"{span(of_nodes('processor time'), 1)} % of a core"],
        ["memory of a node", f"{span(of_nodes('memory'))} MB"],
        ["median time to create a table: first 20, last 20", f"{created[0]} ms, {created[1]} ms"],
        ["median first write to a sleeping table", f"{median(samples['first write to a table'])} ms"],
        ["restart of a node", f"{median(samples['restart of a node'], 1)} s"],
    ]
    return table(["figure", "value"], rows)


def recovery_lag(lags_s: Sequence[float]) -> str:
    return table(["case", "lag, s"], [["one node, archive in a directory", median_and_span(lags_s, 1)]])
