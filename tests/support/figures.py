"""Measured figures and their limits."""

import json
import os
import pathlib
import statistics
import time

# `tests/figures.py` names a file in this variable. Figures are then appended to it, and limits do not apply.
FILE_VARIABLE = "TEST_FIGURES_FILE"


class Figures:
    """Prints every figure, and fails at the end of the `with` block if any exceeded its limit."""

    def __init__(self):
        self.exceeded = []
        self.file = os.environ.get(FILE_VARIABLE)

    def __enter__(self):
        return self

    def __exit__(self, error, *_):
        if error is None and self.exceeded and not self.file:
            raise AssertionError("over the limit:\n" + "\n".join(self.exceeded))

    def record(self, what: str, value: float) -> None:
        if self.file:
            with open(self.file, "a") as file:
                print(json.dumps([what, value]), file=file)

    def check(self, what, value, limit, unit):
        line = f"{what}: {value:.1f} {unit} (limit {limit:g})"
        print(line, flush=True)
        self.record(what, value)
        if value > limit:
            self.exceeded.append(line)

    def compare(self, what: str, value: float, objective: float, unit: str) -> None:
        """Never fails. It is for an objective that `docs/reference/figures.md` publishes as missed."""
        verdict = "missed" if value > objective else "met"
        print(f"{what}: {value:.1f} {unit} (objective {objective:g}, {verdict})", flush=True)
        self.record(what, value)


def median_ms(request, count):
    """The median duration of `count` requests, each with a key of its own."""
    times = []
    for number in range(count):
        began = time.monotonic()
        request(f"key-{number}")
        times.append(1000 * (time.monotonic() - began))
    return statistics.median(times)


def read(file: pathlib.Path) -> dict[str, list[float]]:
    """The recorded values of each figure."""
    samples: dict[str, list[float]] = {}
    for what, value in map(json.loads, file.read_text().splitlines()):
        samples.setdefault(what, []).append(value)
    return samples
