"""Tests `figures.py`, the command that measures the headline figures."""

import os
import subprocess
import sys

import pytest

from support import figure_tables, figures
from support.meridian import ROOT


def run(program, *words, **variables):
    command = [sys.executable, ROOT / "tests/figures.py", program, *words]
    return subprocess.run(command, stdout=subprocess.PIPE, text=True, env=os.environ | variables)


@pytest.mark.ci
def test_a_fault_has_medians_maxima_and_totals():
    trials = [
        {"rto_ms": rto, "rpo_ms": 0, "rpo_writes": 0, "failed": 1, "unknown": n, "lost": 0, "lost_updates": n}
        for n, rto in enumerate([2000, 250, 300])
    ]
    row = figure_tables.faults({"kill": trials}).splitlines()[-1]
    assert row == "| kill | 3 | 300 / 2,000 | 0 / 0 | 0 / 0 | 2 / 3 | 0 | 3 |"


@pytest.mark.ci
def test_throughput_is_the_median_of_the_rounds():
    cases = [f"{count} partitions, at the {path}" for count in (4, 16, 256) for path in ("nodes", "router")]
    lines = ["warning: not a figure"] + [
        f"round {number}, {program}: {rate}/s, {case}: {value * factor}"
        for number, value in enumerate([900, 100, 200], 1)
        for program, factor in [("/a: b/meridian", 10), ("etcd", 1)]
        for rate in ("puts", "strong gets")
        for case in (["over gRPC"] if program == "etcd" else cases)
    ]
    meridian, etcd = figure_tables.bench_rounds(lines)
    rows = figure_tables.throughput(meridian, etcd).splitlines()
    assert rows[2] == "| 256 partitions, at the router | 2,000 (1,000 to 9,000) | 2,000 (1,000 to 9,000) |"
    assert rows[-1] == "| etcd over gRPC | 200 (100 to 900) | 200 (100 to 900) |"
    assert figure_tables.throughput(meridian, {}).splitlines() == rows[:-1]


@pytest.mark.ci
def test_limits_apply_unless_figures_are_recorded(folder, monkeypatch):
    def exceed():
        with figures.Figures() as measured:
            measured.check("pause", 600, 500, "ms")
            measured.record("pause", 400)

    with pytest.raises(AssertionError, match="over the limit"):
        exceed()
    monkeypatch.setenv(figures.FILE_VARIABLE, str(folder / "figures"))
    exceed()
    assert figures.read(folder / "figures") == {"pause": [600, 400]}


@pytest.mark.ci
def test_skipped_and_failed_topics_are_named(folder):
    program = folder / "meridian"
    program.write_text('#!/bin/sh\n[ "$1" = --version ] && echo "meridian 9.9.9 (abcdef)"\n')
    program.chmod(0o755)
    skipped = run(program, "--only", "throughput", PATH=str(folder))
    assert skipped.returncode == 0 and "`meridian 9.9.9 (abcdef)`" in skipped.stdout
    assert skipped.stdout.endswith("Skipped: throughput (requires cargo).\n")
    failed = run(program, "--only", "latency", "--only", "recovery-lag")
    assert failed.returncode == 1 and "##" not in failed.stdout
    assert "Failed: latency (" in failed.stdout and "; recovery-lag (" in failed.stdout


@pytest.mark.soak(minutes=7)
@pytest.mark.root
@pytest.mark.requires("cargo", "ip", "nft")
def test_every_topic_prints_a_table_of_the_page(program):
    done = run(program, "--quick")
    assert done.returncode == 0, done.stdout
    lines = done.stdout.splitlines()
    headings = [line for line in lines if line.startswith("## ")]
    titles = [line for line, below in zip(lines, lines[1:], strict=False) if below.startswith("|---")]
    assert len(headings) == len(titles) == 6, done.stdout
    page = (ROOT / "docs/reference/figures.md").read_text().splitlines()
    assert [line for line in headings + titles if line not in page] == []
