"""Follows two runbooks in turn: a first step, and then each way of getting data back, for times before,
during and after that step. The result has exactly the items and settings of its time. A command may instead
refuse and name another way, which must then have that result.

The ways share the cluster of their first step, and each pair is reported as a subtest.
"""

import pytest

from support.recovery import first_steps, ways
from support.recovery.history import History


def name_of(function):
    return function.__name__


def recover(history, subtests, selected):
    for way in selected:
        checks = way(history)
        assert checks, f"{way.__name__} applies to no point"
        for point, check in checks.items():
            with subtests.test(f"{way.__name__}: {point}"):
                check()


@pytest.mark.ci
def test_histories_recover_after_an_outage(program, folder, held, subtests):
    history = History(program, folder, held, takes_backups=False)
    history.record(first_steps.outage)
    recover(history, subtests, [ways.to_time])


@pytest.mark.soak(minutes=3)
@pytest.mark.parametrize("first_step", first_steps.FIRST_STEPS, ids=name_of)
def test_every_way_recovers_after(first_step, program, folder, held, subtests):
    history = History(program, folder, held, takes_backups=True)
    history.record(first_step)
    history.save_stores()
    recover(history, subtests, ways.WAYS)


@pytest.mark.soak(minutes=3)
@pytest.mark.parametrize("first_step", [first_steps.rebuild, first_steps.recreate], ids=name_of)
def test_data_of_the_previous_release_recovers_after(first_step, released, program, folder, held, subtests):
    """The new clusters read stores to which only the previous release has written."""
    history = History(released, folder, held, takes_backups=True)
    history.record(first_step)
    history.save_stores()
    history.cluster.program = program
    history.cluster.rolling_restart()
    history.cluster.admin("upgrade", "finalize")
    recover(history, subtests, ways.WAYS)
