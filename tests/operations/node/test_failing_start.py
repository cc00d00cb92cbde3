"""Each file operation of a node's start fails in turn, with EACCES, EMFILE, EROFS and ENOSPC. The node
either serves or ends with a message that names the path and the error. It never reports damage or quarantines
anything, and the next start has all data.

Requires a C compiler and glibc.
"""

import errno
import itertools
import os
import shutil
import subprocess

import pytest

from support.meridian import ROOT, put
from support.single_node import TABLE, SingleNode, contents

ERRORS = [errno.EACCES, errno.EMFILE, errno.EROFS, errno.ENOSPC]
# Fewer operations mean that the library does not intercept them.
OPERATIONS_MIN = 40
# sled's recovery takes a failed read of its open file for the end of its log; see docs/internals/engine.md.
EXCEPT = r"^pread64 .*/sled/db$"


def fill(node):
    """Leaves items in the engine's files, and others only in the Raft log."""
    node.create()
    put(node.url, TABLE, "in the engine")
    node.stop()
    assert node.starts()
    put(node.url, TABLE, "in the log")
    node.kill()
    return {"in the engine", "in the log"}


def key_file(node, name):
    (node.folder / name).write_text(os.urandom(32).hex())
    return node.folder / name


def lsm(node):
    return fill(node)


def sled(node):
    node.configure('engine = "sled"')
    return fill(node)


def encrypting(node):
    """The first start with a master key."""
    keys = fill(node)
    node.configure(f'encryption_key_file = "{key_file(node, "master")}"')
    return keys


def changing_keys(node):
    """The master key is replaced, a named key is removed and another one is added."""
    old, new, first, second = (key_file(node, name) for name in ("old", "new", "first", "second"))
    node.configure(f'encryption_key_file = "{old}"\nnamed_keys.first.file = "{first}"')
    keys = fill(node)
    master = f'encryption_key_file = "{new}"\nencryption_old_key_files = ["{old}"]'
    node.configure(f'{master}\nnamed_keys.second.file = "{second}"')
    return keys


def converting(node):
    """The engine has the format of `lsm-tree`. The sample has no items, so they come from the Raft log."""
    node.create()
    put(node.url, TABLE, "in the log")
    node.kill()
    shutil.rmtree(node.data / "engine")
    shutil.copytree(ROOT / "crates/storage/samples/lsm-1", node.data / "engine")
    return {"in the log"}


def first_start(node):
    """`meridian dev` in an empty directory."""
    node.data.mkdir()
    listeners = ["--listen", node.clients, "--listen-admin", node.admin]
    node.command = [node.program, "dev", "--data-dir", node.data, *listeners]


SCENARIOS = {run.__name__: run for run in (lsm, sled, encrypting, changing_keys, converting, first_start)}


def check_no_damage(node, what):
    log = node.log.read_text()
    assert not list(node.data.rglob("*damaged*")) and " damaged" not in log, f"{what}:\n{log}"


def check_message(node, what, number):
    log = node.log.read_text()
    reasons = [os.strerror(number)] + ["no space left"] * (number == errno.ENOSPC)
    # sled and lsm-tree call `create_dir_all`, which reports a failed `stat` of the directory as this error.
    reasons += ["File exists"] * ("statx" in what and ("/engine/sled" in what or "/engine/lsm" in what))
    is_explained = any(str(node.data) in line and why in line for line in log.splitlines() for why in reasons)
    assert is_explained, f"{what}: the path or the error is not named:\n{log}"


def fail_each_operation(node, keys, library, is_quick):
    """Returns the number of operations."""
    original, report = node.folder / "original", node.folder / "report"
    shutil.copytree(node.data, original)
    verified = set()
    for position in itertools.count(1):
        for number in [ERRORS[position % len(ERRORS)]] if is_quick else ERRORS:
            shutil.rmtree(node.data)
            shutil.copytree(original, node.data)
            report.unlink(missing_ok=True)
            fault = {"BELOW": node.data, "AT": position, "ERRNO": number, "EXCEPT": EXCEPT, "REPORT": report}
            variables = {f"FAIL_{name}": str(value) for name, value in fault.items()}
            serves = node.starts(env={**os.environ, **variables, "LD_PRELOAD": library})
            node.kill()
            if not report.exists():
                assert serves, node.log.read_text()
                return position - 1
            what = f"operation {position}, {report.read_text()}, {errno.errorcode[number]}"
            check_no_damage(node, what)
            if not serves:
                check_message(node, what, number)
            # Many failures leave the same files behind.
            state = hash(tuple(contents(node.data).items()))
            if state not in verified:
                verified.add(state)
                assert node.starts(), f"after {what}:\n{node.log.read_text()}"
                assert keys is None or node.keys() == keys, f"after {what}"
                node.kill()
                check_no_damage(node, f"after {what}")


@pytest.fixture
def library(folder):
    library, source = str(folder / "failing_files.so"), ROOT / "tests/support/failing_files.c"
    compiler = [os.environ.get("CC", "cc"), "-shared", "-fPIC", "-w", "-fno-delete-null-pointer-checks"]
    subprocess.run([*compiler, "-o", library, source, "-ldl"], check=True)
    return library


@pytest.mark.soak(minutes=7)
@pytest.mark.parametrize("scenario", SCENARIOS)
def test_every_error(program, folder, library, scenario, quick=False):
    """With `quick`, each operation fails with one of the errors instead of all four."""
    with SingleNode(program, folder / scenario) as node:
        count = fail_each_operation(node, SCENARIOS[scenario](node), library, quick)
    assert count >= OPERATIONS_MIN, f"only {count} operations"
    print(f"each of {count} operations failed in turn")


@pytest.mark.ci
def test_one_error_per_operation(program, folder, library):
    test_every_error(program, folder, library, "lsm", quick=True)
