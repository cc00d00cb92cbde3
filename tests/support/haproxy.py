"""Debian's HAProxy on loopback, as a global load balancer. Mark its tests with `requires("haproxy")`."""

import csv
import pathlib
import socket
import subprocess
import urllib.parse
from typing import NamedTuple

from support.meridian import free_ports, until

CONFIGURATION = """\
defaults
    mode {mode}
    timeout connect 1s
    timeout client 60s
    timeout server 60s
    timeout check 1s

listen meridian
    bind {address}:{port}
    option httpchk GET {path}
    option redispatch
    default-server check inter 500ms fall 2 rise 2{options}
"""


class Backend(NamedTuple):
    """A node or router. The health check goes to `check_url` if given, such as a router's admin URL."""

    name: str
    url: str
    check_url: str | None = None
    is_backup: bool = False

    def line(self, passthrough):
        words = ["    server", self.name, urllib.parse.urlparse(self.url).netloc]
        if self.check_url:
            check = urllib.parse.urlparse(self.check_url)
            words.append(f"addr {check.hostname} port {check.port}")
        if self.is_backup:
            words.append("backup")
        elif passthrough:
            # A connection stays with its server, so clients return only if it is closed.
            words.append("on-marked-up shutdown-backup-sessions")
        return " ".join(words) + "\n"


class HAProxy:
    """A context manager whose `url` leads to the healthy primaries, or else to the first healthy backup.

    `path` is the health check: `/health/region` for nodes, and `/health/ready` on the admin port for routers.
    With `ca_file`, TLS passes through, and the checks use TLS. The backends' certificates must then be valid
    for `host`, which is the name in `url`. `address` is the loopback address on which HAProxy listens.
    `aborts_requests` closes the connections of a backend that fails its check, with the requests in flight.
    """

    def __init__(
        self,
        folder,
        backends,
        path="/health/region",
        ca_file=None,
        port=None,
        host=None,
        address="127.0.0.1",
        aborts_requests=True,
    ):
        options = " on-marked-down shutdown-sessions" if aborts_requests else ""
        if ca_file:
            options += f" check-ssl ca-file {ca_file}"
        self.port = port or free_ports(1)[0]
        self.url = f"{'https' if ca_file else 'http'}://{host or address}:{self.port}"
        self.stats_port = next(port for port in free_ports(2) if port != self.port)
        self.files = pathlib.Path(folder) / f"haproxy-{self.stats_port}"
        self.configuration = CONFIGURATION.format(
            mode="tcp" if ca_file else "http",
            address=address,
            port=self.port,
            path=path,
            options=options,
        )
        self.configuration += "".join(backend.line(passthrough=bool(ca_file)) for backend in backends)

    def __enter__(self):
        settings = "global\n    nbthread 1\n    maxconn 400\n"
        settings += f"    stats socket ipv4@127.0.0.1:{self.stats_port} level admin\n\n"
        file = self.files.with_suffix(".cfg")
        file.write_text(settings + self.configuration)
        with open(self.files.with_suffix(".log"), "w") as log:
            self.process = subprocess.Popen(["haproxy", "-db", "-f", file], stdout=log, stderr=log)
        try:
            until("HAProxy has a healthy backend", self.checked_healthy)
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_):
        self.process.kill()
        self.process.wait()

    def command(self, line):
        """Sends a command of the runtime API, such as `set server meridian/NAME state maint`."""
        assert self.process.poll() is None, self.files.with_suffix(".log").read_text()
        with socket.create_connection(("127.0.0.1", self.stats_port), timeout=5) as connection:
            connection.sendall(f"{line}\n".encode())
            return connection.makefile().read()

    def servers(self):
        """The statistics of each backend, by its name."""
        rows = csv.DictReader(self.command("show stat -1 4 -1").splitlines())
        return {row["svname"]: row for row in rows}

    def checked_healthy(self):
        """The names of the backends that are up and passed their last check."""
        servers = self.servers().items()
        return [name for name, row in servers if row["status"] == "UP" and "L7OK" in row["check_status"]]
