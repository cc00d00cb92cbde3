"""The workspace and its tests pass `cargo check` for macOS and for ARM64 Linux.

Nothing is linked or run. The compiler and its standard libraries come from conda-forge, in the version that
`Cargo.toml` requires. Zig compiles the C code of the dependencies for the other platforms.
"""

import os
import re
import shutil
import subprocess
import sys

import pytest

from support.meridian import ROOT

RUST = re.search(r'^rust-version = "(.+)"$', (ROOT / "Cargo.toml").read_text(), re.MULTILINE)[1]
OTHER_TARGETS = ["aarch64-apple-darwin", "aarch64-unknown-linux-gnu"]
ZIG = ["ziglang==0.17.1", "cargo-zigbuild==0.25.1"]
FOLDER = ROOT / os.environ.get("CARGO_TARGET_DIR", "target") / f"platforms-{RUST}"


def install(marker, command):
    """Runs an installation once. If it fails, the target is unchecked, which must not count as passed."""
    if (FOLDER / marker).exists():
        return
    if not shutil.which(command[0]):
        pytest.skip(f"unchecked: {command[0]} is not installed")
    result = subprocess.run(command, capture_output=True, text=True, check=False)
    if result.returncode != 0:
        pytest.skip(f"unchecked: cannot install {marker}: {result.stderr.strip()[-300:]}")
    (FOLDER / marker).touch()


def install_rust(verb, package):
    options = ["-qy", "-p", FOLDER / "rust", "-c", "conda-forge"]
    install(f"{package}-{RUST}", ["micromamba", verb, *options, f"{package}={RUST}"])


def check(target):
    # The settings of the cargo that started the soak would select its own toolchain.
    environment = {name: value for name, value in os.environ.items() if not name.startswith("RUST")}
    environment |= {
        "PATH": os.pathsep.join([str(FOLDER / "rust/bin"), str(FOLDER / "zig/ziglang"), os.environ["PATH"]]),
        "CARGO": str(FOLDER / "rust/bin/cargo"),
        "CARGO_TARGET_DIR": str(FOLDER / "target"),
        "XDG_CACHE_HOME": str(FOLDER / "cache"),
    }
    assert subprocess.check_output(["rustc", "--version"], env=environment, text=True).startswith(
        f"rustc {RUST}"
    )
    options = ["--workspace", "--all-targets", "--locked", "--keep-going", "--quiet", "--target", target]
    command = [FOLDER / "zig/bin/cargo-zigbuild", "check", *options]
    assert subprocess.run(command, cwd=ROOT, env=environment, check=False).returncode == 0


@pytest.mark.soak(minutes=6)
@pytest.mark.parametrize("target", OTHER_TARGETS)
def test_another_platform_passes_cargo_check(target):
    install_rust("create", "rust")
    install_rust("install", f"rust-std-{target}")
    install(
        "-".join(ZIG), [sys.executable, "-m", "pip", "install", "--upgrade", "--target", FOLDER / "zig", *ZIG]
    )
    check(target)
