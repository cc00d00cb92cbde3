"""The pytest plugin that defines the suite's options and markers, and keeps tests from being forgotten.

- Collection fails for a test that is marked neither `ci` nor `soak`, for a test file without tests, and for a
  script that is neither a test file nor listed under `support_files` in `pytest.ini`.
- A `ci` test that skips fails. The exception is a test marked `root`, which the summary lists as skipped.

Tested by `test_suite.py`.
"""

import fnmatch
import functools
import importlib.util
import inspect
import json
import os
import pathlib
import shutil
import signal
import sys

import pytest

from support import namespaces

TESTS = pathlib.Path(__file__).resolve().parent
# `cargo xtask soak` enforces the timeouts of soak tests, so that a measurement can take as long as it needs.
CI_TIMEOUT_S = 600
OVERRIDES = pytest.StashKey[dict]()


def pytest_addoption(parser):
    group = parser.getgroup("meridian")
    group.addoption("--meridian", type=pathlib.Path, metavar="PATH", help="the binary under test")
    group.addoption("--released", type=pathlib.Path, metavar="PATH", help="the previous release's binary")
    group.addoption(
        "--unfinalized",
        type=pathlib.Path,
        metavar="PATH",
        help="the binary of a release whose clusters cannot be upgraded node by node",
    )
    group.addoption(
        "--set",
        action="append",
        default=[],
        metavar="NAME=VALUE",
        help="override a parameter that has a default in the selected test functions",
    )
    group.addoption(
        "--plan",
        type=pathlib.Path,
        metavar="FILE",
        help="write the id, duration and skip reason of each selected test to a JSON file",
    )
    parser.addini("support_files", "patterns of the scripts that are not tests", type="linelist")


def pytest_configure():
    # SIGTERM then runs the teardown of fixtures, as SIGINT does.
    signal.signal(signal.SIGTERM, signal.default_int_handler)


def undeclared_scripts(config):
    patterns = ["test_*.py", "*/test_*.py", *config.getini("support_files")]
    ignored = config.getini("norecursedirs")
    for parent, folders, files in os.walk(TESTS):
        folders[:] = [name for name in folders if not any(fnmatch.fnmatch(name, one) for one in ignored)]
        for path in (pathlib.Path(parent, name).relative_to(TESTS) for name in files):
            if path.suffix in (".py", ".sh") and not any(fnmatch.fnmatch(path, one) for one in patterns):
                yield f"tests/{path}"


@pytest.hookimpl(wrapper=True)
def pytest_make_collect_report(collector):
    report = yield
    if isinstance(collector, pytest.Module) and not report.failed and not report.result:
        report.outcome, report.longrepr = "failed", f"{collector.nodeid} has no test, or skips as a whole"
    return report


# This runs before `-m` deselects any test.
@pytest.hookimpl(tryfirst=True)
def pytest_collection_modifyitems(config, items):
    problems = [
        f"{script} is neither a test_*.py file nor listed under support_files in pytest.ini"
        for script in undeclared_scripts(config)
    ]
    for item in items:
        if not item.get_closest_marker("ci") and not item.get_closest_marker("soak"):
            problems.append(f"{item.nodeid} is marked neither ci nor soak, so nothing would run it")
        if item.get_closest_marker("ci") and not item.get_closest_marker("timeout"):
            item.add_marker(pytest.mark.timeout(CI_TIMEOUT_S))
    if problems:
        raise pytest.UsageError(*problems)


def pytest_collection_finish(session):
    for setting in session.config.getoption("--set"):
        name, _, text = setting.partition("=")
        if not [item for item in session.items if override(item, name, text)]:
            raise pytest.UsageError(f"--set {setting}: no selected test has a parameter {name}")
    if path := session.config.getoption("--plan"):
        plan = [
            {"id": item.nodeid, "minutes": argument(item, "soak", "minutes", 1), "skip": skip_reason(item)}
            for item in session.items
        ]
        path.write_text(json.dumps(plan, indent=2))


def default_of(item, name):
    """The default of a parameter of the test function after any `--set`, or None."""
    parameter = inspect.signature(item.obj).parameters.get(name)
    if parameter is None or parameter.default is parameter.empty:
        return None
    return item.stash.get(OVERRIDES, {}).get(name, parameter.default)


def override(item, name, text):
    """Replaces the default of a parameter with a value of the same type; false if there is no default."""
    default = default_of(item, name)
    if default is None:
        return False
    try:
        value = {"true": True, "false": False}[text] if isinstance(default, bool) else type(default)(text)
    except (KeyError, ValueError):
        example = json.dumps(default)
        raise pytest.UsageError(f"--set {name}={text}: expected a value such as {example}") from None
    item.stash.setdefault(OVERRIDES, {})[name] = value
    function = item.obj
    item.obj = functools.wraps(function)(lambda **arguments: function(**{name: value, **arguments}))
    return True


def argument(item, marker, name, default):
    found = item.get_closest_marker(marker)
    return found.kwargs.get(name, default) if found else default


def needs_root(item):
    """A test that is told to use a playground instead of a deployed cluster does not need root."""
    return item.get_closest_marker("root") is not None and not default_of(item, "playground")


def needs_namespaces(item):
    return needs_root(item) and argument(item, "root", "namespaces", False)


def skip_reason(item):
    """Why this machine cannot run the test, or None."""
    if needs_root(item) and os.geteuid() != 0:
        return "requires root"
    for name in "released", "unfinalized":
        if name in item.fixturenames and not item.config.getoption(f"--{name}"):
            return f"requires the binary of an earlier release: --{name} PATH"
    programs, modules = list(namespaces.PROGRAMS) if needs_namespaces(item) else [], []
    for marker in item.iter_markers("requires"):
        programs += marker.args
        modules += marker.kwargs.get("modules", [])
    missing = [name for name in programs if not shutil.which(name)]
    missing += [f"the Python module {name}" for name in modules if not importlib.util.find_spec(name)]
    if missing:
        return f"requires {', '.join(missing)}"
    if needs_namespaces(item) and not os.access("/dev/net/tun", os.W_OK):
        return "requires /dev/net/tun"
    return None


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_setup(item):
    if reason := skip_reason(item):
        # Reported at the location of the test instead of this hook.
        item.add_marker(pytest.mark.skip(reason=reason))


@pytest.hookimpl(tryfirst=True)
def pytest_pyfunc_call(pyfuncitem):
    """Runs a test that needs namespaces in a second pytest process, inside them."""
    if not needs_namespaces(pyfuncitem) or namespaces.is_inside():
        return None
    config = pyfuncitem.config
    command = [sys.executable, "-m", "pytest", "--quiet", "--capture=no", "-c", str(config.inipath)]
    command.append(f"{config.rootpath}/{pyfuncitem.nodeid}")
    binaries = "--meridian", "--released", "--unfinalized"
    command += [f"{name}={path}" for name in binaries if (path := config.getoption(name))]
    settings = config.getoption("--set")
    command += [f"--set={one}" for one in settings if default_of(pyfuncitem, one.split("=")[0]) is not None]
    if status := namespaces.run(command):
        pytest.fail(f"pytest exited with {status} inside the namespaces; see its output", pytrace=False)
    return True


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item):
    report = yield
    is_required = item.get_closest_marker("ci") and not item.get_closest_marker("root")
    if report.skipped and is_required:
        reason = report.longrepr[2] if isinstance(report.longrepr, tuple) else report.longrepr
        report.outcome, report.longrepr = "failed", f"this test must not skip. {reason}"
        # pytest does not count the failure of an expected failure.
        vars(report).pop("wasxfail", None)
    return report
