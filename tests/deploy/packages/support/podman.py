"""Podman with its own storage and configuration. Use it only in network, mount and PID namespaces.

As a program, `python -m deploy.packages.support.podman TOOLS FOLDER` runs one container that does not depend
on Meridian's image. If that fails, it writes the error to `FOLDER/refusal`.
"""

import os
import pathlib
import re
import resource
import shutil
import subprocess
import sys

from deploy.packages.support.packages import run
from support import namespaces
from support.meridian import ROOT

PACKAGES = ("podman=5.8.2", "crun=1.27", "aardvark-dns=1.16.0")
COMPOSE = "podman-compose==1.6.0"

CONTAINERS_CONF = """
[containers]
cgroups = "disabled"
pids_limit = 0
keyring = false
log_driver = "k8s-file"
# Podman's defaults can exceed the hard limits of this process.
default_ulimits = ["nofile={files}:{files}", "nproc=4096:4096"]

[engine]
runtime = "crun"
cgroup_manager = "cgroupfs"
events_logger = "file"
image_copy_tmp_dir = "{folder}"
conmon_path = ["{tools}/bin/conmon"]
helper_binaries_dir = ["{tools}/bin", "{tools}/lib/podman", "{tools}/libexec/podman"]
compose_providers = ["{tools}/compose/bin/podman-compose"]
compose_warning_logs = false

[engine.runtimes]
crun = ["{tools}/bin/crun"]

[network]
network_backend = "netavark"
network_config_dir = "{folder}/networks"
firewall_driver = "nftables"
"""
STORAGE_CONF = """
[storage]
driver = "overlay"
graphroot = "{folder}/storage"
runroot = "/run/containers/storage"
"""


def install() -> pathlib.Path:
    """Installs the packages below target/, unless they are there, and returns their prefix."""
    name = re.sub("=+", "-", "-".join([*PACKAGES, COMPOSE]))
    prefix = ROOT / os.environ.get("CARGO_TARGET_DIR", "target") / name
    if not (prefix / "installed").exists():
        shutil.rmtree(prefix, ignore_errors=True)
        run("micromamba", "create", "-qy", "-p", prefix, "-c", "conda-forge", *PACKAGES)
        run(sys.executable, "-m", "venv", prefix / "compose")
        run(prefix / "compose/bin/pip", "install", COMPOSE)
        (prefix / "installed").touch()
    return prefix


def open_files_max() -> int:
    return resource.getrlimit(resource.RLIMIT_NOFILE)[1]


def protect_host() -> None:
    """Makes the cgroups read-only, and keeps Podman's other changes in this mount namespace."""
    assert namespaces.is_inside()
    for line in pathlib.Path("/proc/mounts").read_text().splitlines():
        _, target, kind = line.split()[:3]
        if kind in ("cgroup", "cgroup2"):
            run("mount", "-o", "remount,bind,ro", target)
    for target in ("/run", "/dev/shm"):
        run("mount", "-t", "tmpfs", "tmpfs", target)
    for target in ("/etc", "/var/lib"):
        upper = pathlib.Path(f"/run/upper{target}")
        work = pathlib.Path(f"/run/work{target}")
        upper.mkdir(parents=True)
        work.mkdir(parents=True)
        layers = f"lowerdir={target},upperdir={upper},workdir={work}"
        run("mount", "-t", "overlay", "-o", layers, "overlay", target)


def configure(tools: pathlib.Path, folder: pathlib.Path) -> dict[str, str]:
    """Returns the environment in which `podman` keeps its files in the new directory `folder`."""
    protect_host()
    # crun does not support a mixture of both versions of cgroups.
    if os.path.ismount("/sys/fs/cgroup/unified"):
        run("mount", "--bind", "-o", "ro", "/sys/fs/cgroup/unified", "/sys/fs/cgroup")
    run("ip", "link", "set", "lo", "up")
    folder.mkdir()
    values = {"tools": tools, "folder": folder, "files": open_files_max()}
    (folder / "containers.conf").write_text(CONTAINERS_CONF.format(**values))
    (folder / "storage.conf").write_text(STORAGE_CONF.format(**values))
    inherited = {
        name: value
        for name, value in os.environ.items()
        if not name.startswith(("CONTAINER", "COMPOSE_", "PODMAN_"))
    }
    return {
        **inherited,
        "PATH": f"{tools}/bin:{tools}/compose/bin:{os.environ['PATH']}",
        "HOME": str(folder),
        "CONTAINERS_CONF": f"{folder}/containers.conf",
        "CONTAINERS_STORAGE_CONF": f"{folder}/storage.conf",
    }


def probe(tools: pathlib.Path, folder: pathlib.Path) -> None:
    """Runs the host's `true` in a container that has a published port."""
    environment = configure(tools, folder / "podman")
    (folder / "root").mkdir()
    shared = [f"--volume={path}:{path}:ro" for path in ("/usr", "/lib", "/lib64") if os.path.exists(path)]
    options = ["--rm", "--publish=127.0.0.1:8000:8000", *shared, "--rootfs"]
    run("podman", "run", *options, folder / "root", "/usr/bin/true", env=environment, timeout=120)


if __name__ == "__main__":
    tools, folder = map(pathlib.Path, sys.argv[1:])
    try:
        probe(tools, folder)
    except (AssertionError, OSError, subprocess.TimeoutExpired) as error:
        (folder / "refusal").write_text(str(error).strip().splitlines()[-1])
