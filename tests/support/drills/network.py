"""A wide-area network on one machine. The caller must run in namespaces; see `support.namespaces`.

Each node has a network namespace, connected to the bridge of its region. Region N is 10.N.0.0/24, and its
gateway 10.N.0.1. The gateway of region 1 is the namespace of the caller, so the router and the
clients are in that region. Packets between gateways pass through a delay line: this file, run as a process.
"""

import collections
import contextlib
import ctypes
import dataclasses
import fcntl
import json
import os
import pathlib
import select
import shlex
import signal
import struct
import subprocess
import sys
import time
from collections.abc import Iterator

from support.meridian import ROOT
from support.packets import IFF_NO_PI, IFF_TUN, TUNSETIFF

ROUND_TRIP_S = 0.060
# ARP still passes, so that no sender is told that a host is unreachable.
DROP_RULES = (
    "table bridge outage { chain inbound { type filter hook prerouting priority 0; ether type ip drop; };"
    " chain outbound { type filter hook output priority 0; ether type ip drop; }; }"
)
# Packets are dropped on arrival, so that no sender is told. The counters precede and follow the choice.
LOSS_RULES = (
    "table ip loss {{ chain inbound {{ type filter hook prerouting priority 0;"
    ' iifname "wan*" counter numgen random mod 100 < {percent} counter drop; }}; }}'
)


@dataclasses.dataclass
class PacketCounts:
    sent: int = 0
    dropped: int = 0


def configure(enter: list[str], *commands: str) -> None:
    """Runs commands of `ip` in a namespace."""
    script = "\n".join(["link set lo up", *commands])
    subprocess.run([*enter, "ip", "-batch", "-"], input=script, text=True, check=True)


class Network:
    """The gateways of the regions, which are numbered from 1, and the delay line between them."""

    def __init__(self, folder: pathlib.Path, regions: int) -> None:
        self.folder = folder
        self.gateways: dict[int, list[str]] = {}
        devices = [self.add_gateway(region) for region in range(1, regions + 1)]
        command = [sys.executable, "-m", __name__, *map(str, devices)]
        subprocess.Popen(command, pass_fds=devices, cwd=ROOT / "tests")
        for device in devices:
            os.close(device)

    def add_namespace(self, name: str) -> pathlib.Path:
        file = self.folder / f"{name}.netns"
        file.touch()
        subprocess.run(["unshare", f"--net={file}", "true"], check=True)
        return file

    def add_gateway(self, region: int) -> int:
        """Returns the file descriptor of the gateway's link to the other regions."""
        link, enter = f"wan{region}", []
        device = os.open("/dev/net/tun", os.O_RDWR)
        fcntl.ioctl(device, TUNSETIFF, struct.pack("16sH22x", link.encode(), IFF_TUN | IFF_NO_PI))
        if region != 1:
            namespace = self.add_namespace(f"region-{region}")
            configure([], f"link set {link} netns {namespace}")
            enter = ["nsenter", f"--net={namespace}"]
        configure(
            enter,
            "link add lan up type bridge",
            f"addr add 10.{region}.0.1/24 dev lan",
            f"link set {link} up txqueuelen 10000",
            f"route add 10.0.0.0/8 dev {link} src 10.{region}.0.1 congctl cubic",
        )
        subprocess.run([*enter, "sh", "-c", "echo 1 >/proc/sys/net/ipv4/ip_forward"], check=True)
        self.gateways[region] = enter
        return device

    def add_host(self, address: str) -> list[str]:
        """Returns the prefix of a command that runs on the new host."""
        _, region, _, host = address.split(".")
        namespace = self.add_namespace(address)
        configure(
            self.gateways[int(region)],
            f"link add host{host} type veth peer name eth0 netns {namespace}",
            f"link set host{host} master lan up",
        )
        enter = ["nsenter", f"--net={namespace}"]
        configure(
            enter,
            f"addr add {address}/24 dev eth0",
            "link set eth0 up",
            f"route add default via 10.{region}.0.1 congctl cubic",
        )
        return enter

    def drop_command(self, region: int) -> str:
        """A shell command that silently drops every packet from and to the nodes of a region."""
        return shlex.join([*self.gateways[region], "nft", DROP_RULES])

    def restore_command(self, region: int) -> str:
        return shlex.join([*self.gateways[region], "nft", "delete table bridge outage"])

    @contextlib.contextmanager
    def packet_loss(self, percent: int) -> Iterator[PacketCounts]:
        """Drops packets between regions at random, both ways. The counts are set when the block ends."""
        counts = PacketCounts()
        for enter in self.gateways.values():
            subprocess.run([*enter, "nft", LOSS_RULES.format(percent=percent)], check=True)
        try:
            yield counts
        finally:
            for enter in self.gateways.values():
                listed = json.loads(subprocess.check_output([*enter, "nft", "--json", "list table ip loss"]))
                subprocess.run([*enter, "nft", "delete table ip loss"], check=True)
                rule = listed["nftables"][-1]["rule"]["expr"]
                sent, dropped = (part["counter"]["packets"] for part in rule if "counter" in part)
                counts.sent += sent
                counts.dropped += dropped

    def enter(self, region: int) -> None:
        """Moves a thread of region 1 to a region's gateway. Its later sockets and children are there too."""
        if region == 1:
            return
        with open(self.folder / f"region-{region}.netns") as namespace:
            if ctypes.CDLL(None, use_errno=True).setns(namespace.fileno(), 0) != 0:
                raise OSError(ctypes.get_errno(), f"cannot enter region {region}")


def delay_packets(devices: list[int]) -> None:
    """Delivers each packet to the gateway of its destination after half a round trip."""
    # Real-time priority keeps the delay constant while the processors are busy.
    with contextlib.suppress(PermissionError):
        os.sched_setscheduler(0, os.SCHED_FIFO, os.sched_param(1))
    gateways = {bytes([10, region]): device for region, device in enumerate(devices, 1)}
    queue: collections.deque[tuple[float, int, bytes]] = collections.deque()
    while True:
        timeout = max(0, queue[0][0] - time.monotonic()) if queue else None
        for device in select.select(devices, [], [], timeout)[0]:
            packet = os.read(device, 2048)
            if packet[0] >> 4 == 4 and (gateway := gateways.get(packet[16:18])):
                queue.append((time.monotonic() + ROUND_TRIP_S / 2, gateway, packet))
        # Packets that are due within 0.2 ms share one wakeup.
        while queue and queue[0][0] <= time.monotonic() + 0.0002:
            os.write(*queue.popleft()[1:])


if __name__ == "__main__":
    signal.signal(signal.SIGINT, signal.SIG_DFL)
    delay_packets([int(device) for device in sys.argv[1:]])
