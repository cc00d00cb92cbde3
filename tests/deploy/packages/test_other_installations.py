"""The tarball, the wheel and `cargo install` each give a binary that works outside the checkout."""

import base64
import csv
import filecmp
import hashlib
import pathlib
import re
import sys
import tarfile
import zipfile

import pytest

from deploy.packages.support.packages import LICENSES, build, check_dev_and_drill, run
from support.meridian import ROOT

pytestmark = pytest.mark.requires("cargo", "readelf")


@pytest.fixture(autouse=True)
def private_drill_journal(folder, monkeypatch):
    monkeypatch.setenv("XDG_STATE_HOME", str(folder / "state"))


@pytest.mark.soak(minutes=1)
def test_the_tarball(program, folder):
    tarball, prefix = build(program, folder / "out", "tarball"), folder / "prefix"
    with tarfile.open(tarball) as archive:
        assert {(entry.uid, entry.gid, entry.mode) for entry in archive} == {(0, 0, 0o644), (0, 0, 0o755)}
    prefix.mkdir()
    run("tar", "-xzf", tarball, "-C", prefix, "--strip-components=1", "--no-overwrite-dir")
    assert filecmp.cmp(prefix / "bin/meridian", program, shallow=False)
    for file in (
        "lib/systemd/system/meridian.service",
        "share/doc/meridian/LICENSE",
        f"share/doc/meridian/{LICENSES}",
        "share/man/man1/meridian.1.gz",
        "share/zsh/site-functions/_meridian",
    ):
        assert (prefix / file).is_file(), file
    check_dev_and_drill([prefix / "bin/meridian"], folder)


@pytest.mark.soak(minutes=1)
@pytest.mark.requires("objdump")
def test_the_wheel(program, folder):
    wheel = build(program, folder / "out", "wheel")
    glibc_minor = max(map(int, re.findall(r"GLIBC_2\.(\d+)", run("objdump", "--dynamic-syms", program))))
    assert int(re.search(r"manylinux_2_(\d+)_", wheel.name)[1]) >= glibc_minor
    # pip does not verify these checksums, but other installers do.
    with zipfile.ZipFile(wheel) as archive:
        (record,) = (name for name in archive.namelist() if name.endswith(".dist-info/RECORD"))
        rows = list(csv.reader(archive.read(record).decode().splitlines()))
        assert sorted(name for name, _, _ in rows) == sorted(archive.namelist())
        for name, digest, size in (row for row in rows if row[0] != record):
            content = archive.read(name)
            recorded = base64.urlsafe_b64decode(digest.removeprefix("sha256=") + "=")
            assert (recorded, int(size)) == (hashlib.sha256(content).digest(), len(content)), name

    run(sys.executable, "-m", "venv", folder / "venv")
    pip, installed = folder / "venv/bin/pip", folder / "venv/bin/meridian"
    run(pip, "install", "--no-index", wheel)
    assert LICENSES in run(pip, "show", "--files", "meridian-database")
    check_dev_and_drill([installed], folder)
    run(pip, "uninstall", "--yes", "meridian-database")
    assert not installed.exists()


@pytest.mark.soak(minutes=12)
@pytest.mark.requires("git")
def test_cargo_install(folder, prefix=""):
    """Builds the last commit, and ignores the binary under test. The result is kept if `prefix` is set."""
    prefix = pathlib.Path(prefix or folder / "prefix").resolve()
    commit = run("git", "rev-parse", "HEAD", cwd=ROOT).strip()
    source = ["--git", ROOT.as_uri(), "--rev", commit]
    run("cargo", "install", "--locked", *source, "--root", prefix, "meridian", cwd=folder)
    assert [file.name for file in (prefix / "bin").iterdir()] == ["meridian"]
    check_dev_and_drill([prefix / "bin/meridian"], folder)
