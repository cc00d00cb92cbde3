"""`dev` syncs each write of a single client to disk separately, and its directories, as strace shows."""

import pytest

from support.meridian import Running, create_table, put

PUTS = 100


@pytest.mark.soak(minutes=1)
@pytest.mark.requires("strace")
def test_every_write_is_synced(program, folder):
    calls = folder / "calls"
    # With -D the server itself is the child process, so it receives the signal that stops it.
    trace = ["-D", "-f", "-qq", "-e", "trace=fdatasync", "-o", calls]
    words = ["dev", "--listen", "127.0.0.1:0", "--data-dir", folder / "data"]
    with Running("strace", *trace, program, *words) as dev:
        endpoint = dev.line.split()[1]
        create_table(endpoint, "notes")
        before = calls.read_text().count("fdatasync(")
        for number in range(PUTS):
            put(endpoint, "notes", str(number))
        assert calls.read_text().count("fdatasync(") - before >= PUTS


@pytest.mark.soak(minutes=1)
@pytest.mark.requires("strace")
def test_every_start_syncs_the_directories_and_their_names(program, folder):
    data = folder / "data"
    for calls in (folder / "first", folder / "second"):
        trace = ["-D", "-f", "-qq", "-y", "-e", "trace=fsync", "-o", calls]
        with Running("strace", *trace, program, "dev", "--listen", "127.0.0.1:0", "--data-dir", data) as dev:
            for directory in (folder, data, data / "log", data / "engine"):
                assert f"<{directory}>" in calls.read_text(), calls
        assert dev.process.returncode == 0, "a signal directly after the ready line stops it cleanly"
