"""Checks the startup time and the idle resource use of `dev` and of a playground of nine nodes.

The limits assume an optimized build and an otherwise idle machine.
"""

import json
import subprocess
import time

import pytest

from support.figures import Figures
from support.meridian import Failed, Running, call, cpu_seconds, free_ports, playground, resident_mb
from support.usage import private_memory_mb


def first_request_ms(program, folder):
    """From the start of the process to the first answered request."""
    (port,) = free_ports(1)
    began = time.monotonic()
    words = ["dev", "--listen", f"127.0.0.1:{port}", "--data-dir", folder]
    process = subprocess.Popen([program, *words], stdout=subprocess.DEVNULL)
    try:
        while True:
            try:
                call(f"http://127.0.0.1:{port}", "ListTables", {}, timeout=1)
                return (time.monotonic() - began) * 1000
            except (OSError, Failed) as error:
                # The node responds with 503 between opening its listener and becoming ready.
                assert isinstance(error, OSError) or error.status == 503, error
                assert time.monotonic() < began + 60, f"dev does not serve: {error}"
                assert process.poll() is None, f"dev exited with {process.returncode}"
                time.sleep(0.002)
    finally:
        process.terminate()
        process.wait()


@pytest.mark.soak(minutes=1)
def test_dev(program, folder):
    with Figures() as figures:
        figures.check("first request, new data", first_request_ms(program, folder), 200, "ms")
        figures.check("first request, existing data", first_request_ms(program, folder), 200, "ms")
        with Running(program, "dev", "--listen", "127.0.0.1:0", "--data-dir", folder) as dev:
            time.sleep(5)
            figures.check("private memory when idle", private_memory_mb(dev.process.pid), 20, "MB")
            print(f"resident memory, including mapped code: {resident_mb(dev.process.pid):.0f} MB")


@pytest.mark.soak(minutes=1)
def test_playground(program, folder, idle_seconds=30, percent_max=40):
    """An idle node uses 2 to 3 % of a core; see `docs/reference/figures.md`."""
    with Figures() as figures, playground(program, folder) as running:
        figures.check("ready", running.ready_ms / 1000, 10, "s")
        cluster = json.loads(running.line)
        nodes = [node["pid"] for region in cluster["regions"] for node in region["nodes"]]
        pids = [running.process.pid, *nodes]
        time.sleep(3)
        before = sum(map(cpu_seconds, pids))
        time.sleep(idle_seconds)
        used = sum(map(cpu_seconds, pids)) - before
        figures.check("processor time when idle", 100 * used / idle_seconds, percent_max, "% of a core")
