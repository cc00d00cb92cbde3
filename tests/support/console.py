"""Starts a console, and speaks to it without a browser."""

import contextlib
import dataclasses
import html
import http.client
import json
import pathlib
import re
import ssl
import subprocess
import urllib.parse
from collections.abc import Iterator
from typing import Any

from support.meridian import call, create_table, free_base_port, insist, until

REGIONS = ["us-east-1", "eu-west-1", "ap-northeast-1"]
# The badge of a cluster without problems. On a busy machine, a slow node makes it need attention.
NO_PROBLEMS = re.compile("Healthy|Needs attention")
# How often a console polls while no page is open.
BACKGROUND_INTERVAL_S = 15


@dataclasses.dataclass
class Started:
    """A process that serves a console."""

    program: str
    process: subprocess.Popen[str]
    # With its one-time token, if it has one.
    url: str
    # The first line on stdout.
    line: str
    data: pathlib.Path

    @property
    def cluster(self) -> Any:
        return json.loads(self.line)

    def endpoint(self, region: int = 0) -> str:
        return self.cluster["regions"][region]["endpoints"][0]

    def admin(self, *words: object) -> Any:
        """Raises `OSError` if the command fails."""
        command = [self.program, "admin", "--cluster", self.data / "cluster.json", "--output", "json", *words]
        result = subprocess.run(list(map(str, command)), capture_output=True, text=True)
        if result.returncode:
            raise OSError(f"admin {words}: {result.stderr}")
        return json.loads(result.stdout)

    def create_global_table(self, name: str) -> None:
        create_table(self.endpoint(), name)
        for region in self.cluster["regions"][1:]:
            update = {"TableName": name, "ReplicaUpdates": [{"Create": {"RegionName": region["name"]}}]}
            insist(self.endpoint(), "UpdateTable", update)
            until(f"the replicas of {name} are active", lambda: self.is_settled(name))

    def is_settled(self, name: str) -> bool:
        table = call(self.endpoint(), "DescribeTable", {"TableName": name})["Table"]
        return {table["TableStatus"], *(one["ReplicaStatus"] for one in table["Replicas"])} == {"ACTIVE"}


@contextlib.contextmanager
def started(program: str, folder: pathlib.Path, command: str, *words: object) -> Iterator[Started]:
    log = folder / f"{command}.log"
    with open(log, "w") as stderr:
        arguments = [program, command, *map(str, words)]
        process = subprocess.Popen(arguments, cwd=folder, stdout=subprocess.PIPE, stderr=stderr, text=True)
    try:
        line = "" if command == "console" else process.stdout.readline()
        printed = lambda: re.search(r"^console (\S+)\n", log.read_text(), re.M)
        until("the console's URL is printed", lambda: printed() or process.poll() is not None)
        assert printed(), log.read_text()
        yield Started(program, process, printed()[1], line, folder / "data")
    finally:
        process.terminate()
        process.wait(180)


def dev(program: str, folder: pathlib.Path, *words: object) -> contextlib.AbstractContextManager[Started]:
    return started(program, folder, "dev", "--listen", "127.0.0.1:0", "--data-dir", folder / "data", *words)


def playground(
    program: str, folder: pathlib.Path, *words: object, regions: int = 3, nodes: int = 1
) -> contextlib.AbstractContextManager[Started]:
    shape = ["--regions", ",".join(REGIONS[:regions]), "--nodes-per-region", nodes]
    place = ["--base-port", free_base_port(), "--data-dir", folder / "data"]
    return started(program, folder, "playground", "--output", "json", *shape, *place, *words)


@dataclasses.dataclass
class Response:
    status: int
    headers: http.client.HTTPMessage
    body: str

    @property
    def text(self) -> str:
        return html.unescape(re.sub(r"<[^>]*>", "", self.body))


def segments(body: str, title: str) -> int:
    """The number of unbroken parts of the first line in a chart."""
    figure = body.split(f"<figcaption>{title} <small>")[1].split("</figure>")[0]
    return re.findall(r'<path class="s1" d="([^"]*)"', figure)[0].count("M")


class Visitor:
    """Keeps a cookie and the last CSRF token, and follows no redirects."""

    def __init__(self, url: str, tls: ssl.SSLContext | None = None) -> None:
        self.url, self.tls, self.cookie, self.csrf = urllib.parse.urlparse(url), tls, "", ""

    def request(self, method: str, path: str, body: str | None, headers: dict[str, str]) -> Response:
        if self.tls:
            connection = http.client.HTTPSConnection(self.url.netloc, timeout=60, context=self.tls)
        else:
            connection = http.client.HTTPConnection(self.url.netloc, timeout=60)
        with contextlib.closing(connection):
            connection.request(method, path, body, {"Cookie": self.cookie} | headers)
            received = connection.getresponse()
            response = Response(received.status, received.headers, received.read().decode())
        self.cookie = response.headers.get("Set-Cookie", self.cookie).split(";")[0]
        if token := re.search(r'name="csrf" value="(\w+)"', response.body):
            self.csrf = token[1]
        return response

    def get(self, path: str, headers: dict[str, str] | None = None, **query: str) -> Response:
        return self.request(
            "GET", f"{path}?{urllib.parse.urlencode(query)}" if query else path, None, headers or {}
        )

    def post(self, path: str, headers: dict[str, str] | None = None, **form: str) -> Response:
        return self.request("POST", path, urllib.parse.urlencode({"csrf": self.csrf} | form), headers or {})

    def sign_in(self, key: dict[str, str]) -> Response:
        self.get("/sign-in")
        response = self.post("/sign-in", key_id=key["access_key_id"], secret=key["secret_access_key"])
        self.get("/tables/new")
        return response
