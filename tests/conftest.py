"""The fixtures that all end-to-end tests share. The options and markers are in `suite.py`."""

import contextlib
import os
import pathlib
import shutil
import signal
import tempfile
import uuid

import pytest

from support.meridian import until

FAILED = pytest.StashKey[bool]()
FOLDER = pytest.StashKey[pathlib.Path]()
# The number of lines of each log that the report of a failed test shows.
LOG_LINES = 15
# After a failure, larger files other than logs are deleted, so that a soak cannot fill the disk.
KEPT_BYTES_MAX = 4 << 20

# A test must never reach the cluster that the developer's shell names.
for variable in "MERIDIAN_CLUSTER", "MERIDIAN_ADMIN_SECRET_FILE", "MERIDIAN_EXPLICIT_CLUSTER":
    os.environ.pop(variable, None)
# Nor may it use a role of the machine, or a profile of the developer, which could call AWS for a key.
for variable in list(os.environ):
    if variable.startswith(("AWS_CONTAINER_", "AWS_EC2_METADATA_", "AWS_WEB_IDENTITY_", "AWS_PROFILE")):
        del os.environ[variable]
os.environ["AWS_EC2_METADATA_DISABLED"] = "true"
os.environ["AWS_CONFIG_FILE"] = os.devnull
os.environ["AWS_SHARED_CREDENTIALS_FILE"] = os.devnull


@contextlib.contextmanager
def own_user_directories():
    """Hides what `meridian use` remembers and which servers run. Other programs keep their configuration."""
    real = pathlib.Path(os.environ.get("XDG_CONFIG_HOME") or os.path.expanduser("~/.config"))
    with (
        tempfile.TemporaryDirectory(prefix="meridian-user-", ignore_cleanup_errors=True) as home,
        pytest.MonkeyPatch.context() as patch,
    ):
        config = pathlib.Path(home, "config")
        config.mkdir()
        for entry in real.glob("*"):
            if entry.name != "meridian":
                (config / entry.name).symlink_to(entry.resolve())
        patch.setenv("XDG_CONFIG_HOME", str(config))
        patch.setenv("XDG_STATE_HOME", f"{home}/state")
        yield


@pytest.fixture(scope="session", autouse=True)
def session_directories():
    """For the servers of fixtures that several tests share."""
    with own_user_directories():
        yield


@pytest.fixture(autouse=True)
def user_directories():
    """No test finds the servers or the selected cluster of another."""
    with own_user_directories():
        yield


def binary(config, option):
    path = config.getoption(option)
    if path is None or not os.access(path, os.X_OK):
        pytest.fail(f"{option} must name an executable, not {path}", pytrace=False)
    return path.resolve()


@pytest.fixture(scope="session")
def meridian(pytestconfig):
    """The `Path` of the binary under test."""
    return binary(pytestconfig, "--meridian")


@pytest.fixture(scope="session")
def program(meridian):
    """The same path as a string, for command lines."""
    return str(meridian)


@pytest.fixture(scope="session")
def released(pytestconfig):
    """The path of the previous release's binary. Without `--released`, a test that uses it is skipped."""
    return str(binary(pytestconfig, "--released"))


@pytest.fixture(scope="session")
def unfinalized(pytestconfig):
    """The path of the binary of `--unfinalized`. Without that option, a test that uses it is skipped."""
    return str(binary(pytestconfig, "--unfinalized"))


@pytest.fixture
def folder(sandbox):
    """An empty temporary directory. Unlike `tmp_path`, a test can open it to other users."""
    return sandbox


@pytest.fixture(autouse=True)
def sandbox(request, user_directories):
    """Kills the processes that a test leaves behind, and then removes its folder unless the test failed.

    The processes are recognized by an environment variable that they inherit, so orphans are found too.
    """
    path = request.node.stash[FOLDER] = pathlib.Path(tempfile.mkdtemp(prefix="meridian-test-")).resolve()
    tag = f"TEST_{uuid.uuid4().hex}"
    os.environ[tag] = "1"
    yield path
    del os.environ[tag]
    until("the processes of the test have exited", lambda: not kill_tagged(tag))
    if request.node.stash.get(FAILED, False) and any(path.iterdir()):
        for file in path.rglob("*"):
            with contextlib.suppress(OSError):
                if not is_text_log(file) and file.lstat().st_size > KEPT_BYTES_MAX:
                    file.unlink()
    else:
        shutil.rmtree(path, ignore_errors=True)


def kill_tagged(tag):
    """Kills the processes that have the variable `tag` in their environment, and returns their number."""
    count = 0
    for pid in filter(str.isdigit, os.listdir("/proc") if os.path.isdir("/proc") else []):
        with contextlib.suppress(OSError):
            if f"{tag}=1".encode() in pathlib.Path("/proc", pid, "environ").read_bytes().split(b"\0"):
                os.kill(int(pid), signal.SIGKILL)
                count += 1
    return count


def is_text_log(file):
    """The segments of a Raft log have the same suffix."""
    return file.suffix == ".log" and file.parent.name != "log"


def last_lines(log):
    with open(log, "rb") as file:
        file.seek(max(0, log.stat().st_size - 8192))
        return "\n".join(file.read(8192).decode(errors="replace").splitlines()[-LOG_LINES:])


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item):
    """Adds the end of each log in the folder of a failed test to its report."""
    report = yield
    path = item.stash.get(FOLDER, None)
    if report.failed and report.when == "call" and path and path.exists() and any(path.iterdir()):
        item.stash[FAILED] = True
        with contextlib.suppress(OSError):
            for log in sorted(filter(is_text_log, path.rglob("*.log"))):
                if text := last_lines(log):
                    report.sections.append((str(log.relative_to(path)), text))
        report.sections.append(("files of the test", f"kept in {path}"))
    return report


@pytest.fixture
def held(folder):
    """An exit stack, which is closed before `folder` is deleted."""
    with contextlib.ExitStack() as stack:
        yield stack
