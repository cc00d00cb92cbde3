"""A playground drill without `--rate` chooses its load, and shows its progress without a terminal."""

import re
import subprocess

import pytest

from support.drills.drill import read_report

SMALL = "evacuate --regions a,b --nodes-per-region 1 --latency 0 --trials 1 --window 1s --cooldown 0s"


def drill(program, folder, words):
    command = [program, "drill", *words.split(), "--report", folder]
    return subprocess.run(command, text=True, capture_output=True)


@pytest.mark.soak(minutes=2)
def test_the_drill_of_the_readme_passes_with_any_build(program, folder):
    done = drill(program, folder, "region-loss --trials 1")
    print(done.stderr)
    assert done.returncode == 0, done
    assert "measuring the load" in done.stderr
    assert re.search(r"^\[ *\d+ s\] trial 1/1: warming up$", done.stderr, re.M)
    assert len(done.stderr.splitlines()) < 60
    rate = re.search(r"(\d+)\swrites/s\sand", done.stdout)[1]
    said = f"the load is lowered from 300 to {rate} writes/s"
    assert (said in done.stderr) == (rate != "300")
    assert any(said in warning for warning in read_report(folder)["warnings"]) == (rate != "300")


@pytest.mark.soak(minutes=1)
def test_a_given_rate_is_not_calibrated(program, folder):
    done = drill(program, folder, f"{SMALL} --rate 20")
    assert done.returncode == 0, done
    assert "measuring the load" not in done.stderr and "20 writes/s and" in done.stdout


@pytest.mark.soak(minutes=1)
def test_a_cluster_that_carries_no_load_stops_the_drill(program, folder):
    done = drill(program, folder, f"{SMALL} --p99-limit 1us")
    assert done.returncode == 1 and "cannot carry any load" in done.stderr, done
    assert read_report(folder)["trials"] == []
