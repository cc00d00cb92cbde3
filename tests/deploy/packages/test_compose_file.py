"""The services of `deploy/compose.yaml` form a cluster.

No Docker engine is used. buildah runs the image with each service's command, environment and volumes, in a
network namespace that has the service's address.
"""

import json
import subprocess

import pytest

from deploy.packages.support.image import Image
from deploy.packages.support.packages import run
from support.meridian import ROOT, until

DEPLOY = ROOT / "deploy"


def connect(name, number, address):
    """Creates a network namespace on the bridge."""
    run("ip", "netns", "add", name)
    run("ip", *f"link add host{number} up master cluster type veth peer eth0 netns {name}".split())
    for command in (f"address add {address}/14 dev eth0", "link set eth0 up", "link set lo up"):
        run("ip", "-netns", name, *command.split())


def volume_option(image, volumes, mount):
    if isinstance(mount, dict):
        return f"--volume={volumes / mount['source'] / mount['volume']['subpath']}:{mount['target']}:ro"
    source, target = mount.split(":")[:2]
    if source.startswith("./"):
        return f"--volume={DEPLOY}/{mount}"
    if (volumes / source).exists():
        return f"--volume={volumes}/{mount}"
    return image.new_volume(volumes / source, target)


@pytest.mark.soak(minutes=1)
@pytest.mark.root(namespaces=True)
@pytest.mark.requires("buildah", "cargo", "dpkg-query", modules=["yaml"])
def test_the_services_form_a_secure_cluster(program, folder):
    import yaml

    services = yaml.safe_load((DEPLOY / "compose.yaml").read_text())["services"]
    image = Image(program, folder)
    run("mount", "-t", "tmpfs", "tmpfs", "/run")
    run("ip", "link", "add", "cluster", "up", "type", "bridge")

    def command(name, *words):
        service = services[name]
        options = [volume_option(image, folder / "volumes", mount) for mount in service["volumes"]]
        options += [f"--env={key}={value}" for key, value in service.get("environment", {}).items()]
        network = service.get("network_mode", name).removeprefix("service:")
        enter = [] if network == "none" else ["nsenter", f"--net=/run/netns/{network}"]
        entry_point = image.command(*options, entry_point=service.get("entrypoint"))
        return [*enter, *entry_point, *(words or service["command"])]

    run(*command("render"))
    assert (folder / "volumes/rendered/prod/cluster.json").exists()
    for number, (name, service) in enumerate(services.items()):
        if "profiles" not in service:
            connect(name, number, service["networks"]["cluster"]["ipv4_address"])
            with open(folder / f"{name}.log", "w") as log:
                subprocess.Popen(command(name), stdin=subprocess.DEVNULL, stdout=log, stderr=log)

    init = command("admin", "cluster", "init", "--nodes", "9")
    until("the cluster is bootstrapped", lambda: subprocess.run(init).returncode == 0, 180)
    has_router = command("admin", "status", "--check", "--router", "https://127.0.0.1:8100")
    until("the nodes and the router are healthy", lambda: subprocess.run(has_router).returncode == 0, 180)

    policy = {
        "Version": "2012-10-17",
        "Statement": {"Effect": "Allow", "Action": "dynamodb:*", "Resource": "*"},
    }
    run(*command("admin", "user", "add", "demo"))
    # Unlike Docker, buildah does not let the container's user open /dev/stdin.
    (image.root / "tmp/all.json").write_text(json.dumps(policy))
    run(*command("admin", "policy", "put", "all", "/tmp/all.json", "--user", "demo"))
    run(*command("admin", "key", "add", "demo"))
