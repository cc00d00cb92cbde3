"""A region of three nodes and its router change from no TLS to `required` one by one, and then replace their
certificate authority, under 100 writes a second. Clients that retry like the AWS SDKs see no failure, no
acknowledged write is lost, and all replicas are equal.
"""

import contextlib
import pathlib
import re
import shutil
import signal
import subprocess

import pytest

from support.meridian import get, until
from support.servers import NODES, Load, check_content, founded

# The load and this program speak HTTP to the router and to the admin listeners.
SECTIONS = {
    "serve": 'mode = "{mode}"\nadmin = "optional"',
    "router": 'mode = "optional"\nnodes = "{mode}"',
}


def certify(program, folder):
    """An authority and a certificate for each server, in a folder of their own."""
    words = [program, "cert", "--dir", folder]
    subprocess.run([*words, "ca", "prod"], check=True, capture_output=True)
    host = ["--host", "127.0.0.1"]
    for node in range(1, NODES + 1):
        subprocess.run([*words, "node", str(node), *host], check=True, capture_output=True)
    subprocess.run([*words, "client", "router", *host], check=True, capture_output=True)
    return pathlib.Path(folder)


def name(server):
    return pathlib.Path(server.path).name


def install(server, made, authority):
    """Puts certificate, key and authorities where the configuration names them."""
    for end in ("crt", "key"):
        shutil.copy(made / f"{name(server)}.{end}", f"{server.path}.{end}")
    pathlib.Path(f"{server.path}.ca").write_text(authority)


def configure(server, mode):
    file = pathlib.Path(f"{server.path}.toml")
    settings = file.read_text().split("\n[tls]")[0]
    section = SECTIONS[server.kind].format(mode=mode)
    files = {"certificate_file": "crt", "key_file": "key", "authority_file": "ca"}
    files = "\n".join(f'{setting} = "{server.path}.{end}"' for setting, end in files.items())
    file.write_text(f"{settings}\n[tls]\n{section}\n{files}\n")


def renew(server):
    """Has a server read its files again, and waits until it says so."""

    def count():
        with open(f"{server.path}.log") as log:
            return log.read().count("reloaded the configuration")

    before = count()
    server.process.send_signal(signal.SIGHUP)
    until(f"{server.path} has read its files", lambda: count() > before)


def unencrypted(servers):
    """Connections between nodes that are not encrypted."""
    metric = re.compile(r'meridian_transport_encrypted\{peer="\d+"\} (\S+)')
    pages = [get(f"{server.admin}/metrics") for server in servers if server.kind == "serve"]
    found = [value for page in pages for value in metric.findall(page)]
    assert len(found) == NODES * (NODES - 1), found
    return found.count("0")


@pytest.mark.soak(minutes=2)
def test_tls_rollout(program, folder):
    with contextlib.ExitStack() as held:
        servers, endpoint, tools = founded(program, folder, held)
        first, second = (certify(program, f"{folder}/{at}") for at in ("first", "second"))
        old, new = ((made / "ca.crt").read_text() for made in (first, second))
        load = Load(endpoint, "encrypted")
        load.go_on()
        for mode in ("optional", "required"):
            for server in servers:
                install(server, first, old)
                configure(server, mode)
                server.replace(program)
                load.go_on()
            until("all nodes encrypt", lambda: unencrypted(servers) == 0)
        for made, authority in ((first, new + old), (second, new + old), (second, new)):
            for server in servers:
                install(server, made, authority)
                renew(server)
            # New connections, with what is in the files now.
            servers[0].replace(program)
            load.go_on()
        load.end()
        text = pathlib.Path(tools[1]).read_text().replace("http://", "https://")
        pathlib.Path(tools[1]).write_text(text)
        check_content(program, endpoint, load, [*tools, "--ca", f"{second}/ca.crt"])
        print(
            f"{len(load.acknowledged)} writes, none lost, no request failed, replicas equal; "
            f"the longest write with its read took {load.slowest_s:.1f} s"
        )
