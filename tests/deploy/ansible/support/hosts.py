"""Hosts that run systemd as process 1 and a real sshd, each in its own namespaces; see `boot.sh`.

The caller must itself run in namespaces (`support.namespaces`). It is a machine in region 1.
"""

import contextlib
import os
import pathlib
import shlex
import signal
import socket
import subprocess
import tempfile
from collections.abc import Iterator

from support import namespaces
from support.drills.network import Network
from support.meridian import until

BOOT = pathlib.Path(__file__).with_name("boot.sh")
PROGRAMS = ("sshd", "ssh", "ssh-keygen", "sudo", "systemd", "apt-get")
# The user as whom Ansible logs in. It becomes root with sudo.
USER = "deployer"
# Names the result of `parent_cgroup` inside the namespaces.
CGROUP_VARIABLE = "TEST_HOSTS_CGROUP"


class Host:
    def __init__(self, hosts: "Hosts", address: str) -> None:
        self.hosts, self.address = hosts, address
        self.enter_network = hosts.network.add_host(address)
        self.process: subprocess.Popen[bytes] | None = None

    def boot(self) -> None:
        """Boots a freshly installed system: nothing remains of an earlier boot."""
        folder = self.hosts.folder
        cgroup = tempfile.mkdtemp(prefix=f"{self.address}-", dir=self.hosts.cgroup)
        os.chmod(cgroup, 0o755)
        unshare = ["unshare", "--mount", "--pid", "--uts", "--ipc", "--cgroup", "--kill-child"]
        name = f"host-{self.address.replace('.', '-')}"
        boot = [BOOT, name, folder / "mount", folder / "ssh", folder / "shared"]
        script = f'echo $$ >{shlex.quote(cgroup)}/cgroup.procs && exec "$@"'
        with open(folder / f"{self.address}.log", "a") as log:
            self.process = subprocess.Popen(
                ["sh", "-c", script, "sh", *self.enter_network, *unshare, *boot],
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                start_new_session=True,
            )

    def accepts_ssh(self) -> bool:
        assert self.process and self.process.poll() is None, f"{self.address} did not boot; see its log"
        with socket.create_connection((self.address, 22), 10) as connection:
            return connection.recv(4) == b"SSH-"

    def init_pid(self) -> str:
        assert self.process, f"{self.address} is not running"
        return pathlib.Path(f"/proc/{self.process.pid}/task/{self.process.pid}/children").read_text().strip()

    def command(self, script: str) -> list[str]:
        """A command that runs a shell script as root on the host."""
        enter = ["nsenter", "--target", self.init_pid(), "--mount", "--pid", "--net", "--uts", "--ipc"]
        return [*enter, "env", "-i", "PATH=/usr/local/bin:/usr/sbin:/usr/bin", "sh", "-ec", script]

    def run(self, script: str) -> str:
        return subprocess.check_output(self.command(script), stdin=subprocess.DEVNULL, text=True).strip()

    def destroy(self) -> None:
        """Cuts the power, and loses the disk. The journal is saved first."""
        if not self.process:
            return
        with contextlib.suppress(OSError, ValueError, subprocess.SubprocessError):
            with open(self.hosts.folder / f"{self.address}.log", "a") as log:
                journal = self.command("journalctl --no-pager --unit meridian --unit meridian-router")
                subprocess.run(journal, stdout=log, stderr=log, timeout=60)
        with contextlib.suppress(OSError, ValueError):
            os.kill(int(self.init_pid()), signal.SIGKILL)
        self.process.wait(60)
        self.process = None


class Hosts(dict[str, Host]):
    """The hosts by address. Those of region N have the addresses 10.N.0.X."""

    def __init__(self, folder: pathlib.Path, regions: int, cgroup: pathlib.Path) -> None:
        self.folder, self.cgroup = folder, cgroup
        for name in ("mount", "ssh", "shared/archive"):
            (folder / name).mkdir(parents=True)
        for name in ("host", "operator"):
            subprocess.run(
                ["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", folder / "ssh" / name], check=True
            )
        (folder / "ssh/known_hosts").write_text(f"10.* {(folder / 'ssh/host.pub').read_text()}")
        (folder / "ssh/config").write_text(
            f"User {USER}\nIdentityFile {folder}/ssh/operator\nUserKnownHostsFile {folder}/ssh/known_hosts\n"
            "UpdateHostKeys no\nKexAlgorithms curve25519-sha256\n"
        )
        self.network = Network(folder, regions)

    def boot(self, *addresses: str) -> None:
        for address in addresses:
            if address not in self:
                self[address] = Host(self, address)
            self[address].boot()
        for address in addresses:
            until(f"{address} accepts SSH connections", self[address].accepts_ssh, 120)

    def disconnect(self, address: str) -> None:
        """A destroyed host's network namespace would otherwise still refuse connections."""
        subprocess.run([*self[address].enter_network, "ip", "link", "set", "eth0", "down"], check=True)


def own_cgroup() -> pathlib.Path:
    mounts = [line.split() for line in pathlib.Path("/proc/mounts").read_text().splitlines()]
    roots = [fields[1] for fields in mounts if fields[2] == "cgroup2"]
    assert roots, "systemd needs the cgroup2 file system, which is not mounted"
    lines = pathlib.Path("/proc/self/cgroup").read_text().splitlines()
    return pathlib.Path(roots[0] + next(line[3:] for line in lines if line.startswith("0::")))


def remove_cgroup(cgroup: pathlib.Path) -> bool:
    for path, _, _ in os.walk(cgroup, topdown=False):
        os.rmdir(path)
    return True


@contextlib.contextmanager
def parent_cgroup() -> Iterator[pathlib.Path]:
    """Use this outside the namespaces, so that the cgroups are removed even if the test is killed."""
    cgroup = pathlib.Path(tempfile.mkdtemp(prefix="meridian-test-", dir=own_cgroup()))
    try:
        yield cgroup
    finally:
        until("the hosts' cgroups are empty", lambda: remove_cgroup(cgroup))


@contextlib.contextmanager
def data_center(folder: pathlib.Path, regions: int) -> Iterator[Hosts]:
    """A network without hosts yet. At the end, the hosts are destroyed."""
    assert namespaces.is_inside(), "the hosts would change the network of this machine"
    hosts = Hosts(folder, regions, pathlib.Path(os.environ[CGROUP_VARIABLE]))
    try:
        yield hosts
    finally:
        for host in hosts.values():
            host.destroy()
