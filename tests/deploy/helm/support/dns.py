"""A name server for Services, which responds from the EndpointSlices of the real controller.

There is no kube-proxy, so the name of a Service with a cluster IP also resolves to its ready pods.
"""

import pathlib
import socket
import struct
import threading

from deploy.helm.support.container import GATEWAY
from deploy.helm.support.control_plane import ControlPlane, run

TYPE_A = 1
NO_SUCH_NAME = 3


class NameServer:
    def __init__(self, plane: ControlPlane, resolver_file: pathlib.Path) -> None:
        self.plane, self.records = plane, {}
        self.socket = socket.socket(type=socket.SOCK_DGRAM)
        self.socket.bind((GATEWAY, 53))
        # For the test itself, which has its own mount namespace.
        run("mount", "--bind", resolver_file, "/etc/resolv.conf")
        threading.Thread(target=self.serve, daemon=True).start()

    def refresh(self) -> None:
        records: dict[str, list[str]] = {}
        for group in self.plane.items("/apis/discovery.k8s.io/v1/endpointslices"):
            name = group["metadata"]["labels"]["kubernetes.io/service-name"]
            service = f"{name}.{group['metadata']['namespace']}.svc.cluster.local"
            for endpoint in group.get("endpoints") or []:
                if endpoint["conditions"]["ready"]:
                    records.setdefault(service, []).extend(endpoint["addresses"])
                    if "hostname" in endpoint:
                        records[f"{endpoint['hostname']}.{service}"] = endpoint["addresses"]
        self.records = records

    def serve(self) -> None:
        while True:
            query, sender = self.socket.recvfrom(512)
            self.socket.sendto(self.respond(query), sender)

    def respond(self, query: bytes) -> bytes:
        labels, at = [], 12
        while length := query[at]:
            labels.append(query[at + 1 : at + 1 + length].decode())
            at += 1 + length
        known = self.records.get(".".join(labels), [])
        addresses = known if int.from_bytes(query[at + 1 : at + 3], "big") == TYPE_A else []
        flags = 0x8580 | (0 if known else NO_SUCH_NAME)
        header = query[:2] + struct.pack(">5H", flags, 1, len(addresses), 0, 0)
        # Each record refers to the name in the question, and must not be cached.
        record = struct.pack(">3HIH", 0xC00C, TYPE_A, 1, 0, 4)
        return header + query[12 : at + 5] + b"".join(record + socket.inet_aton(one) for one in addresses)
