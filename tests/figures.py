#!/usr/bin/env python3
"""Measures the headline figures with one binary, and prints the tables of `docs/reference/figures.md`.

Use a release build on an otherwise idle Linux machine. The tables go to stdout and the progress to stderr.
A topic that this machine cannot run is listed as skipped. A topic that fails is listed too, and makes the
exit status 1.
"""

import argparse
import dataclasses
import json
import os
import pathlib
import random
import re
import shutil
import signal
import subprocess
import sys
import tempfile
import time
import traceback
from collections.abc import Callable, Sequence

from support import figure_tables, figures, namespaces
from support.bench import Bench
from support.meridian import ROOT, Running, call, create_table, free_ports, playground, put, until

TESTS = ROOT / "tests"
# Rows of `operations/drills/figures.py`.
FAULTS = ("kill", "nftables", "blackhole", "slow-node", "hung-node", "hung-disks", "slow-disks", "full-disks")
BUSY_FAULT = "busy-hung-disks"
# At a lower rate, the disks of that row would not count as busy.
BUSY_RATE_MIN = 50


@dataclasses.dataclass
class Run:
    program: str
    folder: pathlib.Path
    is_quick: bool
    rate: int
    # What a topic has left out or could not complete, for the end of the output.
    skipped: list[str]
    failed: list[str]


def execute(*words: object, **variables: str) -> int:
    """Returns the exit status of a command, whose output goes to stderr."""
    return subprocess.run(list(map(str, words)), stdout=sys.stderr, env=os.environ | variables).returncode


def measure_with_test(run: Run, test: str, **parameters: int) -> figure_tables.Samples:
    """Runs an end-to-end test, and returns the figures that it records."""
    file = run.folder / "figures.jsonl"
    settings = [f"--set={name}={value}" for name, value in parameters.items()]
    command = [TESTS / "pytest.sh", run.program, "-s", f"tests/operations/{test}", *settings]
    if execute(*command, **{figures.FILE_VARIABLE: str(file)}) != 0 or not file.exists():
        raise AssertionError(f"{test} did not pass")
    return figures.read(file)


def faults(run: Run) -> str:
    drills = [(run.rate, FAULTS), (max(run.rate, BUSY_RATE_MIN), [BUSY_FAULT])]
    trials, results = 5, {}
    if run.is_quick:
        trials, drills = 1, [(run.rate, FAULTS[:1])]
    for number, (rate, rows) in enumerate(drills):
        file = run.folder / f"trials-{number}.json"
        options = [f"--rate={rate}", "--options=--update-rate 10 --warmup 2s --cooldown 1s"]
        script = [sys.executable, TESTS / "operations/drills/figures.py", run.program]
        status = execute(*script, *(f"{row}={trials}" for row in rows), *options, "--json", file)
        measured = json.loads(file.read_text()) if file.exists() else {}
        results |= measured
        if status != 0:
            run.failed.append(f"faults (a drill did not pass, so {', '.join(rows)} may lack trials)")
    busy = "" if run.is_quick else f", and {drills[1][0]} of each for busy disks"
    return (
        f"Nine nodes serve {run.rate} writes and {run.rate} reads a second{busy}. Cells show the median and"
        f" the maximum; losses are totals.\n\n{figure_tables.faults(results)}"
    )


def planned_moves(run: Run) -> str:
    cycles = 1 if run.is_quick else 20
    test = "drills/test_handover.py::test_planned_moves_lose_no_update"
    table = figure_tables.planned_moves(measure_with_test(run, test, cycles=cycles))
    return f"Evacuations and failbacks: {cycles} each. No update was lost and no request failed.\n\n{table}"


def throughput(run: Run) -> str:
    others = [figure_tables.ETCD] if shutil.which(figure_tables.ETCD) else []
    if not others:
        run.skipped.append("the comparison with etcd (requires etcd)")
    mode = "--cluster-once" if run.is_quick else "--cluster"
    command, lines = [TESTS / "bench/run.sh", mode, run.program, *others], []
    with subprocess.Popen(command, stdout=sys.stderr, stderr=subprocess.PIPE, text=True) as bench:
        for line in bench.stderr or ():
            sys.stderr.write(line)
            lines.append(line.rstrip())
    if bench.returncode != 0:
        raise AssertionError(f"tests/bench/run.sh exited with {bench.returncode}")
    table = figure_tables.throughput(*figure_tables.bench_rounds(lines))
    version = f" {first_line(*others, '--version')}." if others else ""
    return f"Cells show the median and the range of the rounds.{version}\n\n{table}"


def latency(run: Run) -> str:
    rounds, duration, keys = (1, "1s", 100) if run.is_quick else (5, "3s", 10_000)
    requests = {"put": "PutItem", "get": "GetItem, strongly consistent"}
    samples: dict[str, list[float]] = {name: [] for name in requests.values()}
    shape = ["--regions", "a", "--nodes-per-region", 3, "--no-console"]
    with playground(run.program, run.folder, *shape) as running:
        url = json.loads(running.line)["regions"][0]["nodes"][0]["endpoint"]
        for operation, name in [*requests.items()] * rounds:
            options = {"op": operation, "closed": True, "clients": 1, "duration": duration, "keys": keys}
            result = Bench(run.program, url, **options).result()
            if result["errors"]:
                raise AssertionError(f"{name} failed: {result['first_error']}")
            samples[name].append(result["latency_ms"]["p50"])
    table = figure_tables.latency(samples)
    return f"One client calls one of three nodes. Rounds: {rounds}, with their median and range.\n\n{table}"


def idle_tables(run: Run) -> str:
    tables, idle_seconds = (5, 2) if run.is_quick else (2500, 30)
    test = "performance/test_many_tables.py::test_plain_tables"
    samples = measure_with_test(run, test, tables=tables, idle_seconds=idle_seconds)
    if any(samples["awake after the idle period"]):
        raise AssertionError("partitions woke up while the idle nodes were measured")
    return f"Three nodes hold {tables:,} idle tables.\n\n{figure_tables.idle_tables(samples)}"


def recovery_lag(run: Run) -> str:
    count, table = 10 if run.is_quick else 100, {"TableName": "notes"}
    address = f"127.0.0.1:{free_ports(1)[0]}"
    url, lags_s = f"http://{address}", []

    def latest() -> float | None:
        backups = call(url, "DescribeContinuousBackups", table)["ContinuousBackupsDescription"]
        return backups["PointInTimeRecoveryDescription"].get("LatestRestorableDateTime")

    with Running(run.program, "dev", "--listen", address, "--data-dir", run.folder, "--no-console"):
        create_table(url, table["TableName"])
        enabled = {"PointInTimeRecoverySpecification": {"PointInTimeRecoveryEnabled": True}}
        call(url, "UpdateContinuousBackups", table | enabled)
        first = until("the table can be restored", latest)
        until("the recovery window advances", lambda: latest() != first)
        for number in range(count):
            put(url, table["TableName"], str(number))
            # A fixed interval could keep step with the watermark, which advances once a second.
            time.sleep(random.uniform(0, 0.5))
            restorable = until("the table can be restored", latest)
            lags_s.append(time.time() - restorable)
    return f"The cell shows the median and range of {count} samples.\n\n{figure_tables.recovery_lag(lags_s)}"


@dataclasses.dataclass
class Topic:
    heading: str
    measure: Callable[[Run], str]
    programs: Sequence[str] = ()
    needs_namespaces: bool = False

    def missing(self) -> list[str]:
        """What this machine lacks for the topic."""
        missing = [name for name in self.programs if not shutil.which(name)]
        if self.needs_namespaces:
            missing += ["root"] if os.geteuid() != 0 else []
            missing += [name for name in namespaces.PROGRAMS if not shutil.which(name)]
            missing += [] if os.access("/dev/net/tun", os.W_OK) else ["/dev/net/tun"]
        return missing


TOPICS = {
    "faults": Topic("Loss of a region", faults, needs_namespaces=True),
    "moves": Topic("Planned moves", planned_moves, needs_namespaces=True),
    "throughput": Topic("Throughput", throughput, programs=["cargo"]),
    "latency": Topic("Latency", latency),
    "tables": Topic("Many tables", idle_tables),
    "recovery-lag": Topic("Recovery lag", recovery_lag),
}


def first_line(*command: str) -> str:
    return subprocess.check_output(command, text=True).splitlines()[0]


def machine() -> str:
    model = re.search(r"^model name\s*: (.*)", pathlib.Path("/proc/cpuinfo").read_text(), re.M)
    memory_gib = os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE") / 2**30
    system = os.uname()
    return (
        f"{len(os.sched_getaffinity(0))} cores ({model[1] if model else system.machine}), {memory_gib:.0f}"
        f" GiB of memory and Linux {system.release}, with a load average of {os.getloadavg()[0]:.1f}"
    )


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("program", help="the meridian binary")
    parser.add_argument("--only", action="append", choices=TOPICS, help="a topic; can be repeated")
    parser.add_argument("--quick", action="store_true", help="only check that each topic runs")
    parser.add_argument("--rate", type=int, default=30, help="writes a second during faults (default: 30)")
    arguments = parser.parse_args()
    if not (os.path.isfile(arguments.program) and os.access(arguments.program, os.X_OK)):
        parser.error(f"{arguments.program} is not an executable file")
    return arguments


def main() -> int:
    arguments = parse_arguments()
    # SIGTERM then stops the servers of the current topic, as SIGINT does.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    program = os.path.realpath(arguments.program)
    print(f"Measured with `{first_line(program, '--version')}` on {machine()}.", flush=True)
    if arguments.quick:
        print("\n**These figures come from `--quick`, and are not meaningful.**", flush=True)
    skipped: list[str] = []
    failed: list[str] = []
    for name in dict.fromkeys(arguments.only or TOPICS):
        topic = TOPICS[name]
        if missing := topic.missing():
            skipped.append(f"{name} (requires {', '.join(missing)})")
            continue
        with tempfile.TemporaryDirectory(prefix="meridian-figures-") as folder:
            run = Run(program, pathlib.Path(folder), arguments.quick, arguments.rate, skipped, failed)
            try:
                print(f"\n## {topic.heading}\n\n{topic.measure(run)}", flush=True)
            except Exception as error:
                # The remaining topics are still worth measuring.
                traceback.print_exc()
                failed.append(f"{name} ({error})")
    for label, names in ("Skipped", skipped), ("Failed", failed):
        if names:
            print(f"\n{label}: {'; '.join(names)}.")
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
