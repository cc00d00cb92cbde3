"""The OCI image, which buildah runs from a private storage directory, without a container runtime."""

import json
import pathlib
import socket
import struct
import subprocess
import threading

import pytest

from deploy.packages.support.image import Image
from deploy.packages.support.packages import LICENSES, check_dev_and_drill, dev, run, version_of

pytestmark = [
    pytest.mark.soak(minutes=1),
    pytest.mark.root(namespaces=True),
    pytest.mark.requires("buildah", "cargo", "dpkg-query"),
]

AUTHORITIES = "etc/ssl/certs/ca-certificates.crt"


def test_the_image_runs_without_root_or_a_shell(program, folder):
    image = Image(program, folder)
    settings = image.settings
    assert (settings["User"], settings["Entrypoint"]) == ("999:999", ["/usr/bin/meridian"])
    assert settings["Labels"]["org.opencontainers.image.version"] == version_of(program)
    files = list(image.root.rglob("*"))
    assert [file.name for file in files if file.parent.name in ("bin", "sbin")] == ["meridian"]
    writable = {file for file in files if file.stat().st_uid or file.stat().st_mode & 0o022}
    assert writable == {
        image.root / name for name in ("mnt/archive", "tmp", "var/lib/meridian", "var/log/meridian")
    }
    for name in (f"meridian/{LICENSES}", "libc6/copyright"):
        assert (image.root / "usr/share/doc" / name).is_file()

    volume = folder / "volume"
    check_dev_and_drill(image.command(image.new_volume(volume, "/var/lib/meridian")), folder)
    for written in ("meridian-data", "drill-report/report.html"):
        assert (volume / written).stat().st_uid == 999


def serve_dns(listener):
    """Answers every query for an IPv4 address with 127.0.0.1."""
    while True:
        query, client = listener.recvfrom(512)
        question = query[12 : query.index(0, 12) + 5]
        is_ipv4 = question[-4:-2] == b"\0\1"
        answer = b"\xc0\x0c" + struct.pack(">HHIH4B", 1, 1, 0, 4, 127, 0, 0, 1) if is_ipv4 else b""
        listener.sendto(query[:2] + struct.pack(">5H", 0x8180, 1, is_ipv4, 0, 0) + question + answer, client)


def test_the_image_resolves_names_and_trusts_its_certificate_bundle(program, folder):
    image = Image(program, folder)
    public = [file.read_text() for file in pathlib.Path("/usr/share/ca-certificates/mozilla").iterdir()]
    bundle = (image.root / AUTHORITIES).read_text()
    assert bundle.count("BEGIN CERTIFICATE") == len(public) > 50 and all(one in bundle for one in public)

    listener = socket.socket(type=socket.SOCK_DGRAM)
    listener.bind(("127.0.0.1", 53))
    threading.Thread(target=serve_dns, args=(listener,), daemon=True).start()
    resolver = folder / "resolv.conf"
    resolver.write_text("nameserver 127.0.0.1\n")
    resolver.chmod(0o644)
    with dev([program], folder, "--tls") as (_, port):
        command = image.command(f"--volume={resolver}:/etc/resolv.conf:ro")
        status = ["admin", "status", "--output=json", "--endpoint"]
        assert json.loads(run(*command, *status, f"http://db.meridian.test:{port}"))["regions"]

        secure = [*command, *status, f"https://127.0.0.1:{port}"]
        refused = subprocess.run(secure, capture_output=True, text=True)
        assert refused.returncode != 0 and "certificate" in refused.stderr, refused.stderr
        (authority,) = (folder / "meridian-data").rglob("ca.crt")
        (image.root / AUTHORITIES).write_text(bundle + authority.read_text())
        run(*secure)
