"""Ends a drill in the middle of a fault, and checks that the cluster returns to its previous state.

For each kind of fault the drill is killed with SIGKILL: the fault must show in `admin fault list` and
`admin status` and end by its deadline, and `drill cleanup` must undo the rest. Further cases cover an
evacuation, a cleanup before the deadline, signals, --abort-unless, and a region that an operator has changed
since.
"""

import contextlib
import functools
import json
import shlex
import signal
import time
from collections.abc import Callable, Iterator

import pytest

from support.drills.deployment import deployed, small_playground
from support.drills.drill import SHORT, Drill, check, clean_up, run_cases
from support.drills.handle import TABLE, Cluster
from support.meridian import until

# Long enough for the checks that need the fault, also on a busy machine.
FAULT_S = 20
# Longer than any case, so that such a fault ends only if it is stopped.
LONG_FAULT_S = 900
# By kind: the other settings of its step.
FAULTS = {
    "crash": "",
    "blackhole": "",
    "isolate": "",
    "delay": 'delay = "200ms"',
    "pause-replication": "",
    "clock": 'offset = "5m"',
    "full-disk": "",
}
EVACUATION = f'at = "0s"\naction = "evacuate"\n[[step]]\nat = "{LONG_FAULT_S}s"\naction = "failback"'


def start_drill(cluster: Cluster, steps: str, *words: str) -> Drill:
    file = cluster.folder / "scenario.toml"
    file.write_text(f'name = "unfinished"\ndescription = "A drill that is ended early."\n[[step]]\n{steps}\n')
    return Drill(cluster, "run", file, "--yes", "--trials", 1, *SHORT, *words)


def wait_during(drill: Drill, what: str, holds: Callable[[], bool]) -> None:
    until(what, lambda: drill.check_running() or holds(), 180)


@contextlib.contextmanager
def drill_in_fault(cluster: Cluster, kind: str, seconds: int, *words: str) -> Iterator[Drill]:
    """A drill whose fault is in effect on every node of the preferred region."""
    home = cluster.regions[0]
    step = f'at = "0s"\nfault = "{kind}"\nfor = "{seconds}s"\n{FAULTS[kind]}'
    with start_drill(cluster, step, *words) as drill:
        wait_during(drill, "the fault starts", lambda: len(cluster.faults(home)) == len(cluster.nodes(home)))
        if kind in ("crash", "blackhole"):
            wait_during(drill, "the router fails over", lambda: cluster.router()["region"] != home)
        yield drill


def home_region(cluster: Cluster) -> tuple[str, int]:
    """The state and epoch of the preferred region."""
    (region,) = (one for one in cluster.admin("regions")["regions"] if one["name"] == cluster.regions[0])
    return region["state"], region["epoch"]


def kill_in_fault(cluster: Cluster, kind: str) -> str:
    with drill_in_fault(cluster, kind, FAULT_S) as drill:
        drill.kill()
    faults = cluster.faults(cluster.regions[0])
    check({fault["kind"] for fault in faults} == {kind}, f"after the kill the nodes report {faults}")
    remaining_s = max(fault["remaining_ms"] for fault in faults) / 1000
    deadline = time.monotonic() + remaining_s
    check(remaining_s <= FAULT_S, f"a fault of {FAULT_S} s has {remaining_s} s left")
    check(faults[0]["id"] in json.dumps(cluster.admin("fault", "list")), "`admin fault list` omits the fault")
    check(faults[0]["id"] in json.dumps(cluster.admin("status")["faults"]), "`admin status` omits the fault")

    def has_ended() -> bool:
        is_overdue = time.monotonic() > deadline + 2
        left = cluster.faults()
        check(not (left and is_overdue), f"still in effect 2 s after the deadline: {left}")
        return not left

    until("the fault ends", has_ended, FAULT_S + 60)
    late_s = time.monotonic() - deadline
    check(late_s > -2, f"the fault ended {-late_s:.1f} s before its deadline")
    write = {"TableName": TABLE, "Item": {"id": {"S": kind}}}
    for node in cluster.nodes(cluster.regions[0]):
        put = functools.partial(cluster.client(node["endpoint"]).call, "PutItem", write)
        until(f"node {node['id']} accepts writes before the cleanup", lambda put=put: put() is not None)
    clean_up(cluster)
    return f"no node reported the fault {late_s:.1f} s after its deadline"


def clean_up_in_fault(cluster: Cluster) -> str:
    with drill_in_fault(cluster, "crash", LONG_FAULT_S) as drill:
        drill.kill()
    clean_up(cluster)
    # A second cleanup finds nothing to undo, and succeeds.
    clean_up(cluster)
    return "the cleanup stopped the fault"


def kill_in_evacuation(cluster: Cluster) -> None:
    with start_drill(cluster, EVACUATION) as drill:
        is_evacuated = lambda: home_region(cluster)[0] not in ("Active", "Draining")
        wait_during(drill, "the region is evacuated", is_evacuated)
        drill.kill()


def evacuation(cluster: Cluster) -> str:
    kill_in_evacuation(cluster)
    clean_up(cluster)
    return "the cleanup failed back"


def changed_region(cluster: Cluster) -> str:
    kill_in_evacuation(cluster)
    home = cluster.regions[0]
    cluster.admin("region", "failback", home)
    until("an operator evacuates the region", lambda: cluster.admin("region", "evacuate", home))
    changed = home_region(cluster)
    clean_up(cluster)
    after = home_region(cluster)
    cluster.admin("region", "failback", home)
    check(after == changed, f"the cleanup changed the operator's region from {changed} to {after}")
    # The drill's table may have had to wait for the region.
    clean_up(cluster)
    return f"the region stayed {changed[0]} at epoch {changed[1]}"


def interrupt(cluster: Cluster, number: signal.Signals = signal.SIGINT) -> str:
    if signal.getsignal(number) == signal.SIG_IGN:
        # As under `nohup`. The drill would inherit this disposition, but does not inherit a handler.
        signal.signal(number, lambda *_: None)
    with drill_in_fault(cluster, "blackhole", LONG_FAULT_S) as drill:
        drill.process.send_signal(number)
        drill.finish("interrupted")
    return "undone without a cleanup"


def abort_unless(cluster: Cluster) -> str:
    alarm = cluster.folder / "alarm"
    condition = shlex.join(["test", "!", "-e", str(alarm)])
    with drill_in_fault(cluster, "crash", LONG_FAULT_S, "--abort-unless", condition) as drill:
        alarm.touch()
        until("the drill stops", lambda: drill.process.poll() is not None, 300)
        verdict = drill.finish("failed", "interrupted")["verdict"]
    return f"{verdict}, and undone without a cleanup"


CASES: dict[str, Callable[[Cluster], str]] = {
    **{kind: functools.partial(kill_in_fault, kind=kind) for kind in FAULTS},
    "evacuation": evacuation,
    "early-cleanup": clean_up_in_fault,
    "interrupt": interrupt,
    "hangup": functools.partial(interrupt, number=signal.SIGHUP),
    "abort-unless": abort_unless,
    "changed-region": changed_region,
}


def run(cluster: Cluster, names: list[str]) -> None:
    cluster.create_table()
    run_cases(cluster, {name: functools.partial(CASES[name], cluster) for name in names})


@pytest.mark.ci
def test_crash_and_interrupt(program, folder):
    with small_playground(program, folder) as cluster:
        run(cluster, ["crash", "interrupt"])


@pytest.mark.soak(minutes=8)
@pytest.mark.root(namespaces=True)
def test_all_cases(program, folder, cases="", playground=False):
    """`cases` selects some of `CASES`, separated by commas."""
    with (small_playground if playground else deployed)(program, folder) as cluster:
        run(cluster, cases.split(",") if cases else list(CASES))
