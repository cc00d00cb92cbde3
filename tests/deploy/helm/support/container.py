"""Runs the container of a pod as a process, in namespaces and with only the binary in its root."""

import contextlib
import os
import pathlib
import re
import shlex
import shutil
import signal
import subprocess

from deploy.helm.support.control_plane import run
from support.meridian import until

BRIDGE = "pods"
# The address of the bridge, and of the name server.
GATEWAY = "10.244.0.1"
ENTRYPOINT = "/usr/bin/meridian"


def create_network() -> None:
    run("ip", "link", "add", BRIDGE, "address", "02:00:00:00:00:01", "type", "bridge")
    run("ip", "address", "add", f"{GATEWAY}/16", "dev", BRIDGE)
    run("ip", "link", "set", BRIDGE, "up")


def create_image(root: pathlib.Path, program: str) -> None:
    libraries = re.findall(r"(/\S+) \(0x", run("ldd", program, check=False).stdout)
    for source, target in [(program, ENTRYPOINT), *((library, library) for library in libraries)]:
        path = root / target.lstrip("/")
        path.parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(source, path)
    for name in ("proc", "dev", "etc"):
        (root / name).mkdir()
    for name in ("dev/null", "dev/urandom"):
        (root / name).touch()
    (root / "dev/stdin").symlink_to("/proc/self/fd/0")
    (root / "etc/resolv.conf").write_text(f"nameserver {GATEWAY}\n")


class Sandbox:
    """The network and host name of a pod, which outlive the restarts of its container."""

    def __init__(self, number: int, hostname: str) -> None:
        self.address = f"10.244.{1 + number // 250}.{1 + number % 250}"
        script = f"hostname {hostname} && echo && exec sleep infinity"
        self.holder = subprocess.Popen(
            ["unshare", "--net", "--uts", "sh", "-c", script], stdout=subprocess.PIPE
        )
        with self.holder.stdout as output:
            assert output.readline()
        self.enter = ["nsenter", f"--target={self.holder.pid}", "--net", "--uts"]
        link = f"pod{number}"
        run("ip", "link", "add", link, "type", "veth", "peer", "name", "eth0", "netns", self.holder.pid)
        run("ip", "link", "set", link, "master", BRIDGE, "up")
        steps = f"link set lo up\naddress add {self.address}/16 dev eth0\nlink set eth0 up\n"
        run(*self.enter, "ip", "-batch", "-", stdin=steps)

    def close(self) -> None:
        self.holder.kill()
        self.holder.wait()


class Container:
    """Process 1 of its own PID namespace, without privileges. Only the mounts that say so are writable."""

    def __init__(
        self,
        sandbox: Sandbox,
        image: pathlib.Path,
        user: tuple[int, int],
        mounts: list[tuple[pathlib.Path, str, bool]],
        environment: dict[str, str],
        arguments: list[str],
        log: pathlib.Path,
    ) -> None:
        self.user, self.environment = user, {"PATH": "/usr/bin", **environment}
        steps = [
            ["mount", "--bind", "-o", "ro", image, image],
            ["mount", "-t", "proc", "proc", image / "proc"],
        ]
        steps += [["mount", "--bind", device, f"{image}{device}"] for device in ("/dev/null", "/dev/urandom")]
        for source, target, is_read_only in mounts:
            os.makedirs(f"{image}{target}", exist_ok=True)
            steps.append(
                ["mount", "--bind", "-o", "ro" if is_read_only else "rw", source, f"{image}{target}"]
            )
        variables = [f"{name}={value}" for name, value in self.environment.items()]
        chroot = [shutil.which("chroot"), "--userspec={}:{}".format(*user), f"--groups={user[1]}", image]
        steps.append(
            ["exec", "setpriv", "--no-new-privs", "env", "-i", *variables, *chroot, ENTRYPOINT, *arguments]
        )
        script = " && ".join(shlex.join(map(str, step)) for step in steps)
        command = [*sandbox.enter, "unshare", "--mount", "--pid", "--fork", "sh", "-c", script]
        with open(log, "a") as file:
            self.process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=file, stderr=file)
        until("the container has started", lambda: self.pids() or self.process.poll() is not None)

    def pids(self) -> list[int]:
        """Process 1 of the container, while it runs."""
        children = run("pgrep", "--parent", self.process.pid, check=False).stdout
        return [int(pid) for pid in children.split()]

    def stop(self, grace_s: float) -> None:
        for number, timeout in ((signal.SIGTERM, grace_s), (signal.SIGKILL, None)):
            with contextlib.suppress(ProcessLookupError, subprocess.TimeoutExpired):
                if self.process.poll() is None:
                    for pid in self.pids():
                        os.kill(pid, number)
                self.process.wait(timeout)

    def execute(self, *command: str, stdin: str = "", **variables: str) -> subprocess.CompletedProcess:
        """What `kubectl exec -i` does. As in a container runtime, the user owns the standard input."""
        (pid,) = self.pids()
        reader, writer = os.pipe()
        os.fchown(reader, *self.user)
        with open(writer, "w") as file:
            file.write(stdin)
        enter = [shutil.which("nsenter"), f"--target={pid}", "--net", "--uts", "--pid", "--root", "--wd"]
        enter += [f"--setuid={self.user[0]}", f"--setgid={self.user[1]}"]
        with open(reader) as file:
            return subprocess.run(
                [*enter, *command],
                env=self.environment | variables,
                stdin=file,
                text=True,
                capture_output=True,
            )
