"""A disposable machine that runs systemd. It shares the network of the test, but not its files.

Use it only in a test that is marked `root(namespaces=True)`.
"""

import contextlib
import pathlib
import shutil
import subprocess
from collections.abc import Iterator

from deploy.packages.support.packages import run
from support import namespaces
from support.meridian import until

BOOT = pathlib.Path(__file__).with_name("boot.sh")
PATH = "/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"


class Machine:
    def __init__(self, pid: int) -> None:
        # The machine's files, as the test sees them.
        self.root = pathlib.Path(f"/proc/{pid}/root")
        entered = [f"--mount=/proc/{pid}/ns/mnt", f"--pid=/proc/{pid}/ns/pid_for_children"]
        # Runs the command that follows it on the machine, in /tmp.
        self.enter = ["nsenter", *entered, "env", "--ignore-environment", "--chdir=/tmp", f"PATH={PATH}"]

    def run(self, *command: str) -> str:
        return run(*self.enter, *command).strip()

    def install(self, package: pathlib.Path) -> None:
        shutil.copy(package, self.root / "tmp/package.deb")
        self.run("dpkg", "--install", "package.deb")

    def unit(self, name: str, setting: str) -> str:
        return self.run("systemctl", "show", "--value", f"--property={setting}", name)


@contextlib.contextmanager
def own_cgroup(mount_point: pathlib.Path, name: str) -> Iterator[pathlib.Path]:
    """A new child of the test's cgroup, so that systemd manages no process outside the test."""
    mount_point.mkdir()
    run("mount", "-t", "cgroup2", "cgroup2", mount_point)
    current = pathlib.Path("/proc/self/cgroup").read_text().split("0::/")[1].strip()
    cgroup = mount_point / current / name
    try:
        cgroup.mkdir()
        yield cgroup
    finally:
        remove = ["find", cgroup, "-depth", "-type", "d", "-delete"]
        is_removed = lambda: not cgroup.exists() or not subprocess.run(remove, capture_output=True).returncode
        try:
            until("the cgroup is removed", is_removed)
        finally:
            run("umount", mount_point)


@contextlib.contextmanager
def booted(folder: pathlib.Path) -> Iterator[Machine]:
    assert namespaces.is_inside()
    run("ip", "link", "set", "lo", "up")
    (folder / "machine").mkdir()
    with own_cgroup(folder / "cgroups", folder.name) as cgroup, open(folder / "boot.log", "w") as log:
        join = ["sh", "-c", 'echo $$ > "$0" && exec "$@"', cgroup / "cgroup.procs"]
        unshare = ["unshare", "--mount", "--pid", "--uts", "--ipc", "--cgroup", "--kill-child"]
        process = subprocess.Popen([*join, *unshare, BOOT, folder / "machine"], stdout=log, stderr=log)
        machine = Machine(process.pid)

        def is_running() -> bool:
            assert process.poll() is None, (folder / "boot.log").read_text()
            # Until the root has been replaced, commands would run on the real machine.
            if machine.root.stat().st_dev == pathlib.Path("/").stat().st_dev:
                return False
            check = [*machine.enter, "systemctl", "--quiet", "is-active", "basic.target"]
            return subprocess.run(check, capture_output=True).returncode == 0

        try:
            until("systemd is running", is_running)
            machine.run("systemctl", "start", "systemd-journald")
            try:
                yield machine
            finally:
                (folder / "journal.log").write_text(machine.run("journalctl", "--no-pager"))
        finally:
            process.kill()
            process.wait()
