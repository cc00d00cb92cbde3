"""`cargo xtask dist` itself: checksums, reproducibility, and what a failure leaves behind."""

import os
import shutil
import subprocess

import pytest

from deploy.packages.support.packages import LICENSES, dist_command, run
from support.meridian import ROOT

pytestmark = [pytest.mark.soak(minutes=1), pytest.mark.requires("cargo", "dpkg-deb", "dpkg-shlibdeps")]


def checked_files(out):
    """Verifies the checksums, and returns the names of the files that they cover."""
    return [
        line.removesuffix(": OK") for line in run("sha256sum", "--check", "SHA256SUMS", cwd=out).splitlines()
    ]


def failure(command, **variables):
    done = subprocess.run(command, cwd=ROOT, env=os.environ | variables, capture_output=True, text=True)
    assert done.returncode == 1, done.stderr
    return done.stderr


@pytest.mark.root
@pytest.mark.requires("buildah")
def test_two_builds_are_identical_and_have_checksums(program, folder):
    first, second = folder / "first", folder / "second one"
    run(*dist_command(program, first), cwd=ROOT, umask=0o022)
    names = checked_files(first)
    assert len(names) == 5 and LICENSES in names
    assert sorted(os.listdir(first)) == sorted([*names, "SHA256SUMS"])

    for kinds in ("image,wheel", "deb,tarball"):
        run(*dist_command(program, second, "--only", kinds), cwd=ROOT, umask=0o077)
    assert (second / "SHA256SUMS").read_text() == (first / "SHA256SUMS").read_text()


def test_a_failure_leaves_the_output_directory_unchanged(program, folder):
    out = folder / "out"
    run(*dist_command(program, out, "--only=wheel"), cwd=ROOT)
    before = sorted(os.listdir(out))

    (folder / "script").write_text("#!/bin/sh\n")
    assert "No such file" in failure(dist_command(folder / "absent", out, "--only=wheel"))
    assert "cannot package" in failure(dist_command(folder / "script", out, "--only=wheel"))
    assert "instead of `meridian X.Y.Z`" in failure(dist_command(shutil.which("gzip"), out, "--only=wheel"))

    # The tarball is complete by the time that this tool fails.
    (folder / "dpkg-deb").write_text("#!/bin/sh\necho 'No space left on device' >&2\nexit 2\n")
    (folder / "dpkg-deb").chmod(0o755)
    path = f"{folder}:{os.environ['PATH']}"
    assert "No space left" in failure(dist_command(program, out, "--only=tarball,deb"), PATH=path)
    assert sorted(os.listdir(out)) == before
    checked_files(out)


def test_missing_tools_are_named_before_any_work(program, folder):
    tools = folder / "bin"
    tools.mkdir()
    for directory in filter(os.path.isdir, os.get_exec_path()):
        for name in set(os.listdir(directory)) - {"buildah", "dpkg-shlibdeps", *os.listdir(tools)}:
            (tools / name).symlink_to(os.path.join(directory, name))
    message = failure(dist_command(program, folder / "out"), PATH=str(tools))
    assert "buildah, dpkg-shlibdeps" in message and "apt-get install buildah dpkg-dev" in message
    assert not (folder / "out").exists()


@pytest.mark.requires("wrk")
def test_pgo_refuses_a_profile_tool_of_another_llvm_before_any_work(folder):
    rustc = f"""#!/bin/sh
case $1 in
--version) printf 'host: x86_64-unknown-linux-gnu\\nLLVM version: 99.0.0\\n' ;;
*) echo {folder}/lib ;;
esac
"""
    scripts = {"compiler": rustc, "llvm-profdata": "#!/bin/sh\necho 'LLVM version 14.0.6'\n"}
    for name, script in scripts.items():
        (folder / name).write_text(script)
        (folder / name).chmod(0o755)
    # Cargo must keep the real compiler, so only the built xtask gets the other one.
    runner = f'target."cfg(all())".runner = ["env", "RUSTC={folder}/compiler"]'
    command = ["cargo", "--config", runner, "xtask", "dist", "--pgo", "--only=wheel", "--out", folder / "out"]
    message = failure(command, PATH=f"{folder}:{os.environ['PATH']}")
    assert "requires llvm-profdata of LLVM 99" in message and "rustup component add llvm-tools" in message
    assert not (folder / "out").exists()


@pytest.mark.soak(minutes=3)
@pytest.mark.requires("wrk")
def test_the_training_load_of_pgo_runs(program):
    assert "saturating puts" in run("python3", ROOT / "tests/bench/train.py", program)
