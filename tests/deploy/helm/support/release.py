"""A release of the chart, with the steps that docs/operations/kubernetes.md gives its operator."""

import base64
import json
import os
import pathlib
import subprocess

from deploy.helm.support.control_plane import TIMEOUT_S, ControlPlane, run
from support.meridian import ROOT

CHART = ROOT / "deploy/helm/meridian"
NAME = "meridian"
CRDS = pathlib.Path(__file__).with_name("crds.yaml")
WAIT = ("--wait", "--wait-for-jobs", f"--timeout={TIMEOUT_S}s")


def random_secret() -> str:
    return base64.b64encode(os.urandom(32)).decode() + "\n"


def flags(values: dict[str, object]) -> list[str]:
    return [f"--set-json={name}={json.dumps(value)}" for name, value in values.items()]


def install_crds() -> None:
    run("kubectl", "apply", "--filename", CRDS)
    run("kubectl", "wait", "--for=condition=Established", f"--timeout={TIMEOUT_S}s", "--filename", CRDS)


class Release:
    """The releases of one control plane share their secrets and their CA. The namespace is the region."""

    def __init__(self, plane: ControlPlane, program: str, region: str, values: dict | None = None) -> None:
        self.plane, self.program, self.region = plane, program, region
        self.values = {"region": region, **(values or {})}
        self.domain = f"{region}.svc.cluster.local"
        self.api = f"/api/v1/namespaces/{region}"
        self.secrets, self.authority = plane.folder / "secrets", plane.folder / "authority"
        if not self.secrets.exists():
            self.secrets.mkdir()
            for name in ("cluster.secret", "data.key"):
                (self.secrets / name).write_text(random_secret())
            run(program, "cert", "ca", "meridian", "--dir", self.authority)
        plane.create_namespace(region)
        self.put_secrets()

    def kubectl(self, *arguments: object, **options: object) -> subprocess.CompletedProcess:
        return run("kubectl", "--namespace", self.region, *arguments, **options)

    def put_secret(self, name: str, files: dict[str, str]) -> None:
        data = {key: base64.b64encode(text.encode()).decode() for key, text in files.items()}
        secret = {"apiVersion": "v1", "kind": "Secret", "metadata": {"name": name}, "data": data}
        self.kubectl("apply", "--filename=-", stdin=json.dumps(secret))

    def put_secrets(self, changes: dict[str, str] | None = None, name: str = "meridian-secrets") -> None:
        self.put_secret(
            name, {path.name: path.read_text() for path in self.secrets.iterdir()} | (changes or {})
        )

    def put_certificates(self, ids: range) -> None:
        flags_of = lambda *hosts: [f"--host={host}.{self.domain}" for host in hosts]
        holders = {"router": ["client", "router", *flags_of(f"{NAME}-router", f"*.{NAME}-routers")]}
        for node in ids:
            holders[f"node-{node}"] = ["node", node, *flags_of(f"{NAME}-{node}.{NAME}", f"{NAME}-client")]
        for holder, arguments in holders.items():
            if not (self.authority / f"{holder}.crt").exists():
                run(self.program, "cert", *arguments, "--dir", self.authority)
        names = ["ca.crt", *(f"{holder}.{kind}" for holder in holders for kind in ("crt", "key"))]
        self.put_secret("meridian-tls", {name: (self.authority / name).read_text() for name in names})

    def issue_certificates(self) -> None:
        """Does what cert-manager does for each Certificate, from its specification alone."""
        usages = {"server auth": "serverAuth", "client auth": "clientAuth"}
        key, ca = self.plane.folder / "issued.key", self.authority / "ca.crt"
        for item in self.plane.items(f"/apis/cert-manager.io/v1/namespaces/{self.region}/certificates"):
            spec = item["spec"]
            names = ",".join(f"DNS:{name}" for name in spec["dnsNames"])
            extended = ",".join(usages[usage] for usage in spec["usages"] if usage in usages)
            issued = run(
                "openssl", "req", "-x509", "-config", os.devnull, "-subj", "/", "-nodes", "-keyout", key,
                "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256",
                "-CA", ca, "-CAkey", ca.with_suffix(".key"),
                "-addext", f"subjectAltName=critical,{names}", "-addext", f"extendedKeyUsage={extended}",
            )  # fmt: skip
            files = {"tls.crt": issued.stdout, "tls.key": key.read_text(), "ca.crt": ca.read_text()}
            self.put_secret(spec["secretName"], files)

    def helm(self, verb: str, *arguments: str, values: dict | None = None, check: bool = True):
        chart = [] if verb in ("test", "uninstall") else [CHART, *flags(self.values | (values or {}))]
        return run("helm", verb, NAME, *chart, "--namespace", self.region, *arguments, check=check)

    def upgrade(self, values: dict, *arguments: str) -> None:
        self.values |= values
        self.helm("upgrade", *arguments)

    def refusal(self, verb: str, values: dict | None = None) -> str:
        """The error of a command that must fail and change no StatefulSet."""
        before = self.generations()
        done = self.helm(verb, values=values, check=False)
        assert done.returncode != 0, done.stdout
        assert self.generations() == before
        return done.stderr

    def apply_template(self, values: dict | None = None, check: bool = True) -> subprocess.CompletedProcess:
        """What a GitOps tool does: the templates cannot see the cluster, and every run is an installation."""
        manifest = self.helm("template", "--no-hooks", values=values).stdout
        return self.kubectl("apply", "--validate=strict", "--filename=-", stdin=manifest, check=check)

    def generations(self) -> list[int]:
        sets = self.plane.items(f"/apis/apps/v1/namespaces/{self.region}/statefulsets")
        return [one["metadata"]["generation"] for one in sets]

    def jobs(self) -> list[dict]:
        return self.plane.items(f"/apis/batch/v1/namespaces/{self.region}/jobs")

    def pods(self, component: str) -> dict[str, dict]:
        pods = self.plane.items(f"{self.api}/pods?labelSelector=app.kubernetes.io/component={component}")
        return {pod["metadata"]["name"]: pod for pod in pods}

    def ready_nodes(self) -> set[int]:
        return {
            int(name.rsplit("-", 1)[1])
            for name, pod in self.pods("node").items()
            for condition in pod["status"].get("conditions", [])
            if (condition["type"], condition["status"]) == ("Ready", "True")
        }

    def wait_for_rollout(self, name: str) -> None:
        self.kubectl("rollout", "status", f"statefulset/{name}", f"--timeout={TIMEOUT_S}s")

    def wipe(self, *nodes: int) -> None:
        self.kubectl("delete", "pvc", "--wait=false", *(f"data-{NAME}-{node}" for node in nodes))
        self.kubectl("delete", "pod", *(f"{NAME}-{node}" for node in nodes))
