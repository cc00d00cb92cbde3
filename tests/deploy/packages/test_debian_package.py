"""The Debian package, installed with dpkg on a disposable machine that runs systemd."""

import filecmp
import shutil

import pytest

from deploy.packages.support.machine import booted
from deploy.packages.support.packages import LICENSES, build, check_dev_and_drill, run, version_of
from support.meridian import ROOT, create_table, get, has, insist, put, until

pytestmark = [pytest.mark.soak(minutes=1), pytest.mark.requires("cargo", "dpkg-deb", "dpkg-shlibdeps")]

UNITS = ("meridian.service", "meridian-router.service", "meridian-router.socket")
TIMER = "meridian-drill.timer"
NODE, NODE_ADMIN, ROUTER = (f"http://127.0.0.1:{port}" for port in (9000, 9100, 8000))
ADMIN = (
    "meridian",
    "admin",
    f"--endpoint={NODE_ADMIN}",
    "--cluster-secret-file=/etc/meridian/cluster.secret",
)
CONFIGURATION = {
    "cluster.secret": "the-secret-of-this-test\n",
    "data.key": "MDEyMzQ1Njc4OWFiY2RlZjAxMjM0NTY3ODlhYmNkZWY=\n",
    "node.toml": """
node_id = 1
region = "us-east-1"
listen_client = "127.0.0.1:9000"
listen_admin = "127.0.0.1:9100"
listen_peer = "127.0.0.1:9200"
data_dir = "/var/lib/meridian"
cluster_secret_file = "/etc/meridian/cluster.secret"
encryption_key_file = "/etc/meridian/data.key"
partitions = 1
""",
    "router.toml": """
listen = "0.0.0.0:8000"
listen_admin = "127.0.0.1:8100"
cluster_secret_file = "/etc/meridian/cluster.secret"
[[regions]]
name = "us-east-1"
endpoints = ["127.0.0.1:9000"]
admin_endpoints = ["127.0.0.1:9100"]
""",
}


def on_a_machine(test):
    return pytest.mark.root(namespaces=True)(pytest.mark.requires("systemctl", "adduser")(test))


def start(machine):
    """Starts a node and a router from the package's units."""
    machine.run("systemctl", "enable", "--now", *UNITS)
    until("the node is live", lambda: get(f"{NODE_ADMIN}/health/live"))


def deploy(machine, package, node_settings=""):
    """Installs a cluster of one node that has one item."""
    machine.install(package)
    for name, text in CONFIGURATION.items():
        more = node_settings if name == "node.toml" else ""
        (machine.root / "etc/meridian" / name).write_text(text + more)
    machine.run("chmod", "-R", "a+r", "/etc/meridian")
    start(machine)
    machine.run(*ADMIN, "cluster", "init", "--nodes=1")
    until("the router is ready", lambda: get("http://127.0.0.1:8100/health/ready"))
    create_table(ROUTER, "notes")
    put(ROUTER, "notes", "first", ask=insist)


def wait_for_item():
    until("the item is readable", lambda: has(ROUTER, "notes", "first"))


def stored_files(machine):
    """The name, owner, mode, time and checksum of all data and configuration."""
    find = ["find", "/var/lib/meridian", "/etc/meridian", "-printf", r"%p %u %g %m %T@\n"]
    return sorted(machine.run(*find, "-type", "f", "-exec", "cksum", "{}", "+").splitlines())


@on_a_machine
def test_installation_starts_nothing_and_the_binary_works(program, folder):
    package = build(program, folder / "out", "deb")
    with booted(folder) as machine:
        machine.install(package)
        for unit in (*UNITS, TIMER):
            states = [machine.unit(unit, name) for name in ("LoadState", "ActiveState", "UnitFileState")]
            assert states == ["loaded", "inactive", "disabled"], unit
        assert machine.run("stat", "--format=%U:%G %a", "/var/lib/meridian") == "meridian:meridian 700"
        assert not any((machine.root / "etc/meridian").iterdir())
        assert machine.run("dpkg", "--verify", "meridian") == ""
        assert filecmp.cmp(machine.root / "usr/bin/meridian", program, shallow=False)
        documentation = machine.unit("meridian", "Documentation").removeprefix("file:///")
        for file in (documentation, f"usr/share/doc/meridian/{LICENSES}"):
            assert (machine.root / file).is_file(), file
        shipped = ["ansible", "drills", "helm", "prometheus", "terraform", "topology.toml"]
        for file in run("git", "ls-files", *shipped, cwd=ROOT / "deploy").splitlines():
            assert (machine.root / "usr/share/meridian" / file).exists(), file
        as_user = ["setpriv", "--reuid=meridian", "--regid=meridian", "--clear-groups"]
        check_dev_and_drill([*machine.enter, *as_user, "meridian"], folder)


@on_a_machine
@pytest.mark.requires("fish", "man", "zsh")
def test_man_and_the_shells_find_their_files(program, folder):
    package = build(program, folder / "out", "deb")
    with booted(folder) as machine:
        machine.install(package)
        assert machine.run("man", "--where", "meridian-admin-status").endswith("meridian-admin-status.1.gz")
        assert "playground" in machine.run("fish", "-c", "complete --do-complete 'meridian pla'")
        zsh = "autoload compinit && compinit -u -D && echo $_comps[meridian]"
        assert machine.run("zsh", "-c", zsh) == "_meridian"
        bash = "source /usr/share/bash-completion/completions/meridian && complete -p meridian"
        assert "_meridian" in machine.run("bash", "-c", bash)


def check_upgrade(old, new, folder):
    package = build(new, folder / "new", "deb")
    old_package = package if old == new else build(old, folder / "old", "deb")
    with booted(folder) as machine:
        deploy(machine, old_package, "allow_faults = true\n")
        pids = [machine.unit(unit, "MainPID") for unit in UNITS[:2]]
        machine.install(package)
        assert machine.run("meridian", "--version").split()[1] == version_of(new)
        put(ROUTER, "notes", "second", ask=insist)

        if old == new:
            # This fault makes the node execute its binary again, although dpkg has deleted the file.
            machine.run(*ADMIN, "fault", "start", "crash", "--node=1", "--for=1s")
            environment = machine.root / f"proc/{pids[0]}/environ"
            until("the node has re-executed", lambda: b"MERIDIAN_RESTARTED" in environment.read_bytes())
        wait_for_item()
        assert [machine.unit(unit, "MainPID") for unit in UNITS[:2]] == pids
        for pid in pids:
            assert machine.run("readlink", f"/proc/{pid}/exe").endswith(" (deleted)")

        # A stopped node stays stopped, and its files are unchanged, even a mode that the operator chose.
        machine.run("systemctl", "stop", "meridian")
        machine.run("chmod", "750", "/var/lib/meridian")
        before = stored_files(machine)
        machine.install(package)
        assert machine.unit("meridian", "ActiveState") == "inactive"
        assert stored_files(machine) == before

        machine.run("systemctl", "restart", "meridian", "meridian-router")
        wait_for_item()
        assert (
            machine.run("readlink", f"/proc/{machine.unit('meridian', 'MainPID')}/exe") == "/usr/bin/meridian"
        )


@on_a_machine
def test_reinstallation_restarts_nothing_and_keeps_the_data(program, folder):
    check_upgrade(program, program, folder)


@on_a_machine
def test_an_upgrade_from_a_release_restarts_nothing_and_keeps_the_data(program, released, folder):
    check_upgrade(released, program, folder)


@on_a_machine
def test_removal_stops_the_units_and_purging_keeps_data_and_keys(program, folder):
    package = build(program, folder / "out", "deb")
    with booted(folder) as machine:
        deploy(machine, package)
        machine.run("systemctl", "enable", "--now", TIMER)
        machine.run("dpkg", "--remove", "meridian")
        assert [machine.unit(unit, "ActiveState") for unit in (*UNITS, TIMER)] == ["inactive"] * 4
        before = stored_files(machine)
        assert "Keeping /var/lib/meridian." in machine.run("dpkg", "--purge", "meridian")
        assert stored_files(machine) == before
        assert machine.run("find", "/etc/systemd", "/usr/bin", "-name", "meridian*") == ""

        machine.install(package)
        start(machine)
        wait_for_item()


@pytest.mark.requires("lintian", "strip")
def test_lintian_finds_nothing(program, folder):
    # Only a release build is stripped already.
    stripped = shutil.copy(program, folder / "meridian")
    run("strip", "--remove-section=.comment", stripped)
    package = build(stripped, folder / "out", "deb")
    run("lintian", "--no-cfg", "--allow-root", "--fail-on=error,warning", package)
    depends = run("dpkg-deb", "--field", package, "Depends")
    assert "libc6 (>= 2." in depends and "libgcc-s1" in depends, depends
