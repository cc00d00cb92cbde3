"""Machines in three zones, which stand in for kubelets, a volume provisioner and the cluster DNS."""

import collections.abc
import contextlib
import pathlib
import threading
import traceback

from deploy.helm.support import container
from deploy.helm.support.control_plane import ControlPlane
from deploy.helm.support.dns import NameServer
from deploy.helm.support.pod import TICK_S, Pod

ZONE = "topology.kubernetes.io/zone"
HOST = "kubernetes.io/hostname"
# A number is a zone in some clouds, and must not be read as one.
ZONES = ("zone-a", "zone-b", "3")
MACHINES_PER_ZONE = 3


class Machines:
    def __init__(
        self, plane: ControlPlane, program: str, held: contextlib.ExitStack, has_zones: bool = True
    ) -> None:
        self.plane, self.folder = plane, plane.folder
        # The label of the machines that can attach a volume.
        self.topology = ZONE if has_zones else HOST
        # Every pod that has run, by uid, oldest first.
        self.pods: dict[str, Pod] = {}
        self.provisioned: set[str] = set()
        self.errors: list[str] = []
        self.stopped = threading.Event()
        container.create_network()
        container.create_image(self.folder / "image", program)
        self.names = NameServer(plane, self.folder / "image/etc/resolv.conf")
        storage = {
            "metadata": {
                "name": "zonal",
                "annotations": {"storageclass.kubernetes.io/is-default-class": "true"},
            },
            "provisioner": "test.invalid/zonal",
            "volumeBindingMode": "WaitForFirstConsumer",
        }
        plane.request("POST", "/apis/storage.k8s.io/v1/storageclasses", storage)
        for number in range(len(ZONES) * MACHINES_PER_ZONE):
            name = f"machine-{number}"
            labels = {HOST: name, ZONE: ZONES[number % len(ZONES)]} if has_zones else {HOST: name}
            status = {"capacity": {"cpu": "16", "memory": "64Gi", "pods": "100"}}
            plane.request(
                "POST", "/api/v1/nodes", {"metadata": {"name": name, "labels": labels}, "status": status}
            )
        self.spawn(self.run)
        held.callback(self.stop)

    def spawn(self, task: collections.abc.Callable[[], None]) -> None:
        def guarded() -> None:
            try:
                task()
            except Exception:
                self.errors.append(traceback.format_exc())

        threading.Thread(target=guarded, daemon=True).start()

    def run(self) -> None:
        while not self.stopped.wait(TICK_S):
            self.provision()
            self.synchronize_pods()
            self.names.refresh()

    def synchronize_pods(self) -> None:
        wanted = set()
        for pod in self.plane.items("/api/v1/pods?fieldSelector=spec.nodeName!="):
            uid = pod["metadata"]["uid"]
            if uid not in self.pods:
                self.pods[uid] = Pod(self.plane, pod, len(self.pods), self.folder)
                self.spawn(self.pods[uid].run)
            if "deletionTimestamp" not in pod["metadata"]:
                wanted.add(uid)
        for uid in self.pods.keys() - wanted:
            self.pods[uid].deleted.set()

    def provision(self) -> None:
        """Creates a volume where the scheduler has placed the pod of a claim."""
        for claim in self.plane.items("/api/v1/persistentvolumeclaims"):
            metadata = claim["metadata"]
            machine = metadata.get("annotations", {}).get("volume.kubernetes.io/selected-node")
            if not machine or metadata["uid"] in self.provisioned:
                continue
            self.provisioned.add(metadata["uid"])
            path: pathlib.Path = self.folder / "volumes" / metadata["uid"]
            (path / "lost+found").mkdir(mode=0o700, parents=True)
            place = self.plane.get(f"/api/v1/nodes/{machine}")["metadata"]["labels"][self.topology]
            term = {"matchExpressions": [{"key": self.topology, "operator": "In", "values": [place]}]}
            volume = {
                "accessModes": claim["spec"]["accessModes"],
                "capacity": claim["spec"]["resources"]["requests"],
                "storageClassName": claim["spec"]["storageClassName"],
                "claimRef": {name: metadata[name] for name in ("namespace", "name", "uid")},
                "hostPath": {"path": str(path)},
                "nodeAffinity": {"required": {"nodeSelectorTerms": [term]}},
            }
            name = f"volume-{metadata['uid']}"
            self.plane.request(
                "POST", "/api/v1/persistentvolumes", {"metadata": {"name": name}, "spec": volume}
            )

    def history(self, namespace: str, name: str) -> list[Pod]:
        """The pods that have had a name, oldest first."""
        return [pod for pod in list(self.pods.values()) if (pod.namespace, pod.name) == (namespace, name)]

    def stop(self) -> None:
        self.stopped.set()
        errors = list(self.errors)
        for pod in list(self.pods.values()):
            pod.deleted.set()
            if pod.container:
                pod.container.stop(0)
        assert not errors, errors[0]
