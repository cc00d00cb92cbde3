"""Runs a long test as named phases, so that one run reports every phase that fails."""

import time
import traceback
from collections.abc import Callable

from support.meridian import until
from support.servers import Server
from support.usage import peak_memory_mb, reset_peak_memory

RESTART_S = 120


def name_of(server: Server) -> str:
    return server.path.rpartition("/")[2]


class Phases:
    """Prints the time of each phase, and each server's peak resident memory in it.

    A phase fails if it raises, or if a server exits during it. That server is then restarted for the next
    phase. As a context manager, it fails the test at the end if any phase has failed.
    """

    def __init__(self, program: str, servers: list[Server]):
        self.program, self.servers = program, servers
        self.failures: list[str] = []
        self.killed: set[Server] = set()
        self.peaks_mb = dict.fromkeys(servers, 0.0)
        self.began = time.monotonic()
        self.current = ""

    def __enter__(self):
        print(f"\n{'phase, and peak memory in MB':<40}{'s':>7}", *(f"{name_of(s):>7}" for s in self.servers))
        return self

    def __exit__(self, error_type, *_):
        self.print_row("all phases", self.began, self.peaks_mb)
        if self.failures and (error_type is None or issubclass(error_type, Exception)):
            raise AssertionError(f"{len(self.failures)} failures:\n" + "\n".join(self.failures))

    def run(self, name: str, phase: Callable, *arguments) -> bool:
        """Returns whether the phase itself succeeded, whatever happened to the servers."""
        self.current, began, has_succeeded = name, time.monotonic(), True
        try:
            phase(*arguments)
        except Exception as error:
            traceback.print_exc()
            self.fail(f"{type(error).__name__}: {error}")
            has_succeeded = False
        self.print_row(name, began, self.take_peaks_mb())
        self.restart_exited()
        return has_succeeded

    def require(self, name: str, phase: Callable, *arguments) -> bool:
        """Runs a phase on which all later ones depend."""
        assert self.run(name, phase, *arguments), f"the test cannot continue without the phase '{name}'"
        return True

    def fail(self, reason: str) -> None:
        self.failures.append(f"{self.current}: {reason}")
        print(f"FAILED {self.failures[-1]}", flush=True)

    def kill(self, servers: list[Server]) -> None:
        """Kills servers on purpose. They stay down until `revive`."""
        self.take_peaks_mb()
        self.restart_exited()
        self.killed.update(servers)
        for server in servers:
            server.process.kill()
        for server in servers:
            server.process.wait()

    def revive(self) -> None:
        for server in self.killed:
            server.start(self.program)
        self.killed.clear()

    def restart_exited(self) -> None:
        exited = [it for it in self.servers if it not in self.killed and it.process.poll() is not None]
        for server in exited:
            with open(f"{server.path}.log", errors="replace") as log:
                last = "".join(log.readlines()[-3:])
            self.fail(f"{name_of(server)} ended with status {server.process.returncode}:\n{last}")
            server.start(self.program)
        for server in exited:
            until(f"{name_of(server)} is ready again", server.is_ready, RESTART_S)

    def take_peaks_mb(self) -> dict[Server, float]:
        """The peak of each running server since the previous call."""
        peaks_mb = {}
        for server in self.servers:
            if server.process.poll() is not None:
                continue
            try:
                peaks_mb[server] = peak_memory_mb(server.process.pid)
                reset_peak_memory(server.process.pid)
            except (OSError, TypeError):
                # The status of a process that is exiting has no memory.
                continue
            self.peaks_mb[server] = max(self.peaks_mb[server], peaks_mb[server])
        return peaks_mb

    def print_row(self, name: str, began: float, peaks_mb: dict[Server, float]) -> None:
        cells = (f"{peaks_mb[it]:7.0f}" if it in peaks_mb else f"{'-':>7}" for it in self.servers)
        print(f"{name:<40}{time.monotonic() - began:7.1f}", *cells, flush=True)
