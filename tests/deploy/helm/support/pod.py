"""What a kubelet does for one pod: its volumes, environment, restarts, probes, status and termination.

Everything comes from the pod as the API server stores it.
"""

import base64
import contextlib
import datetime
import http.client
import math
import os
import pathlib
import re
import ssl
import threading
import time

from deploy.helm.support.container import Container, Sandbox
from deploy.helm.support.control_plane import ControlPlane
from support.meridian import Failed

TICK_S = 1
RESTART_DELAY_S = 3


def field(pod: dict, path: str) -> str:
    """A value of the downward API. A missing label is empty."""
    (label,) = re.fullmatch(r"metadata\.labels\['(.*)'\]", path).groups()
    return pod["metadata"]["labels"].get(label, "")


def expand(text: str, variables: dict[str, str]) -> str:
    return re.sub(r"\$\((\w+)\)", lambda found: variables.get(found[1], found[0]), text)


class Pod:
    def __init__(self, plane: ControlPlane, pod: dict, number: int, folder: pathlib.Path) -> None:
        self.plane, self.pod, self.spec = plane, pod, pod["spec"]
        (self.definition,) = self.spec["containers"]
        self.name, self.namespace = pod["metadata"]["name"], pod["metadata"]["namespace"]
        self.api = f"/api/v1/namespaces/{self.namespace}"
        self.image, self.folder = folder / "image", folder / "pods" / str(number)
        self.log = folder / f"{self.namespace}.{self.name}.log"
        self.user = self.spec["securityContext"]["runAsUser"], self.spec["securityContext"]["fsGroup"]
        self.sandbox = Sandbox(number, self.spec.get("hostname", self.name))
        self.container: Container | None = None
        self.reported: tuple[str, bool] | None = None
        self.exits: list[int] = []
        # By the wall clock, which the controllers use.
        self.ready_at = self.deleted_at = math.inf
        self.deleted = threading.Event()

    def run(self) -> None:
        while not self.deleted.is_set():
            try:
                self.container = self.start()
            except (Failed, KeyError) as missing:
                self.log.write_text(f"a volume cannot be mounted yet: {missing!r}\n")
            else:
                self.supervise()
                if self.exits and self.spec["restartPolicy"] == "Never":
                    self.deleted.wait()
            self.deleted.wait(RESTART_DELAY_S)
        self.terminate()

    def start(self) -> Container:
        volumes = {volume["name"]: self.prepare(volume) for volume in self.spec["volumes"]}
        mounts = [
            (volumes[mount["name"]], mount["mountPath"], mount.get("readOnly", False))
            for mount in self.definition["volumeMounts"]
        ]
        variables: dict[str, str] = {}
        for variable in self.definition.get("env", []):
            if source := variable.get("valueFrom"):
                variables[variable["name"]] = field(self.pod, source["fieldRef"]["fieldPath"])
            else:
                variables[variable["name"]] = expand(variable["value"], variables)
        arguments = [expand(argument, variables) for argument in self.definition["args"]]
        return Container(self.sandbox, self.image, self.user, mounts, variables, arguments, self.log)

    def prepare(self, volume: dict) -> pathlib.Path:
        """The directory of a volume. As with `fsGroup`, it belongs to root and to the pod's group."""
        if claim := volume.get("persistentVolumeClaim"):
            name = self.plane.get(f"{self.api}/persistentvolumeclaims/{claim['claimName']}")["spec"][
                "volumeName"
            ]
            path = pathlib.Path(
                self.plane.get(f"/api/v1/persistentvolumes/{name}")["spec"]["hostPath"]["path"]
            )
            os.chown(path, 0, self.user[1])
            path.chmod(0o2775)
            return path
        path = self.folder / volume["name"]
        path.mkdir(parents=True, exist_ok=True)
        (kind,) = volume.keys() - {"name"}
        for source in volume[kind]["sources"] if kind == "projected" else [volume]:
            for name, content in self.files(source).items():
                (path / name).write_bytes(content)
                os.chown(path / name, 0, self.user[1])
                (path / name).chmod(volume[kind]["defaultMode"])
        return path

    def files(self, volume: dict) -> dict[str, bytes]:
        if source := volume.get("configMap"):
            stored = self.plane.get(f"{self.api}/configmaps/{source['name']}")["data"]
            data = {key: value.encode() for key, value in stored.items()}
        else:
            source = volume["secret"]
            stored = self.plane.get(f"{self.api}/secrets/{source.get('secretName') or source['name']}")[
                "data"
            ]
            data = {key: base64.b64decode(value) for key, value in stored.items()}
        return {item["path"]: data[item["key"]] for item in source["items"]} if "items" in source else data

    def supervise(self) -> None:
        """Returns when the container has exited or the pod is deleted."""
        self.report("Running", False)
        is_started, failures = False, 0
        readiness = self.definition.get("readinessProbe")
        while self.container.process.poll() is None:
            if self.deleted.wait(readiness["periodSeconds"] if readiness else TICK_S):
                return
            is_started = is_started or (self.probe("startupProbe") and self.probe("livenessProbe"))
            failures = 0 if is_started and self.probe("readinessProbe") else failures + 1
            if not failures or failures >= readiness["failureThreshold"]:
                self.report("Running", not failures)
        self.exits.append(self.container.process.returncode)
        ended = "Failed" if self.exits[-1] else "Succeeded"
        self.report(ended if self.spec["restartPolicy"] == "Never" else "Running", False)

    def probe(self, kind: str) -> bool:
        if not (probe := self.definition.get(kind)):
            return True
        request = probe["httpGet"]
        (port,) = (one["containerPort"] for one in self.definition["ports"] if one["name"] == request["port"])
        assert request["scheme"] == "HTTPS"
        # A kubelet does not verify certificates.
        tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        tls.check_hostname, tls.verify_mode = False, ssl.CERT_NONE
        connection = http.client.HTTPSConnection(
            self.sandbox.address, port, timeout=probe["timeoutSeconds"], context=tls
        )
        with contextlib.suppress(OSError, http.client.HTTPException), contextlib.closing(connection):
            connection.request("GET", request["path"])
            return connection.getresponse().status == 200
        return False

    def report(self, phase: str, is_ready: bool) -> None:
        if self.reported == (phase, is_ready):
            return
        self.reported = phase, is_ready
        if is_ready:
            self.ready_at = min(self.ready_at, int(time.time()))
        now = datetime.datetime.now(datetime.timezone.utc).strftime("%Y-%m-%dT%H:%M:%SZ")
        condition = {"type": "Ready", "status": str(is_ready), "lastTransitionTime": now}
        status = {"phase": phase, "podIP": self.sandbox.address, "conditions": [condition]}
        self.change("PATCH", "/status", {"metadata": {"uid": self.pod["metadata"]["uid"]}, "status": status})

    def terminate(self) -> None:
        self.deleted_at = time.time()
        if self.container and self.container.process.poll() is None:
            if hook := self.definition.get("lifecycle"):
                time.sleep(hook["preStop"]["sleep"]["seconds"])
            self.container.stop(self.spec["terminationGracePeriodSeconds"])
        self.sandbox.close()
        self.change(
            "DELETE", "", {"gracePeriodSeconds": 0, "preconditions": {"uid": self.pod["metadata"]["uid"]}}
        )

    def change(self, method: str, subresource: str, body: dict) -> None:
        try:
            self.plane.request(method, f"{self.api}/pods/{self.name}{subresource}", body)
        except Failed as failed:
            # The API server deletes a finished pod without waiting for its kubelet.
            if failed.status not in (404, 409):
                raise
