"""A Kubernetes control plane: etcd, the API server, the controller manager and the scheduler.

It listens on fixed loopback ports, so it must run in a network namespace of its own.
"""

import collections.abc
import contextlib
import http.client
import json
import os
import pathlib
import secrets
import ssl
import subprocess
import time

from support.meridian import Failed, until

PROGRAMS = (
    "etcd",
    "kube-apiserver",
    "kube-controller-manager",
    "kube-scheduler",
    "kubectl",
    "helm",
    "openssl",
)
ADDRESS = "127.0.0.1:6443"
# Those that need no kubelet. The node lifecycle controller would evict every pod.
CONTROLLERS = (
    "statefulset,job,endpointslice,disruption,garbagecollector,serviceaccount,"
    "persistentvolume-binder,pvc-protection,pv-protection"
)
TIMEOUT_S = 600
POLL_S = 1


def run(*command: object, stdin: str | None = None, check: bool = True) -> subprocess.CompletedProcess:
    done = subprocess.run(list(map(str, command)), input=stdin, text=True, capture_output=True)
    assert not check or done.returncode == 0, f"{command} failed:\n{done.stdout}{done.stderr}"
    return done


def wait_until(what: str, holds: collections.abc.Callable[[], object]) -> None:
    """Polls slowly, because most conditions cost a TLS handshake or a process."""
    until(what, lambda: time.sleep(POLL_S) or holds(), TIMEOUT_S)


class ControlPlane:
    """While it runs, `kubectl` and `helm` use it, and none of the user's own configuration."""

    def __init__(self, folder: pathlib.Path, held: contextlib.ExitStack) -> None:
        self.folder, self.held, self.token = folder, held, secrets.token_hex()
        run("ip", "link", "set", "lo", "up")
        key, certificate, config = folder / "api.key", folder / "api.crt", folder / "kubeconfig"
        run("openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", "-keyout", key, "-out", certificate,
            "-subj", "/CN=api", "-addext", "subjectAltName=IP:127.0.0.1")  # fmt: skip
        (folder / "tokens.csv").write_text(f"{self.token},admin,admin,system:masters\n")
        self.tls = ssl.create_default_context(cafile=certificate)
        os.environ.update(KUBECONFIG=str(config), HOME=str(folder))
        server = [f"--server=https://{ADDRESS}", f"--certificate-authority={certificate}"]
        run("kubectl", "config", "set-cluster", "test", *server)
        run("kubectl", "config", "set-credentials", "test", f"--token={self.token}")
        run("kubectl", "config", "set-context", "test", "--cluster=test", "--user=test")
        run("kubectl", "config", "use-context", "test")

        self.start("etcd", f"--data-dir={folder}/etcd")
        self.start(
            "kube-apiserver",
            "--etcd-servers=http://127.0.0.1:2379",
            "--bind-address=127.0.0.1",
            "--advertise-address=127.0.0.1",
            "--endpoint-reconciler-type=none",
            f"--tls-cert-file={certificate}",
            f"--tls-private-key-file={key}",
            f"--token-auth-file={folder}/tokens.csv",
            "--authorization-mode=RBAC",
            "--service-account-issuer=https://kubernetes.default.svc",
            f"--service-account-key-file={key}",
            f"--service-account-signing-key-file={key}",
            "--service-cluster-ip-range=10.96.0.0/24",
            "--disable-admission-plugins=TaintNodesByCondition",
            # Copies the zone of a machine to its pods. It is the default from Kubernetes 1.35 on.
            "--feature-gates=PodTopologyLabelsAdmission=true",
        )
        wait_until("the API server is ready", lambda: self.request("GET", "/readyz"))
        shared = [f"--kubeconfig={config}", "--leader-elect=false", "--secure-port=0"]
        self.start("kube-controller-manager", *shared, f"--controllers={CONTROLLERS}")
        self.start("kube-scheduler", *shared)

    def start(self, program: str, *arguments: str) -> None:
        with open(self.folder / f"{program}.log", "w") as log:
            process = subprocess.Popen([program, *arguments], stdout=log, stderr=log)
        self.held.callback(process.wait)
        self.held.callback(process.kill)

    def request(self, method: str, path: str, body: dict | None = None) -> str:
        """Raises `Failed` for an error response. A `PATCH` is a strategic merge patch."""
        kind = "strategic-merge-patch+json" if method == "PATCH" else "json"
        headers = {"Authorization": f"Bearer {self.token}", "Content-Type": f"application/{kind}"}
        with contextlib.closing(http.client.HTTPSConnection(ADDRESS, context=self.tls, timeout=60)) as api:
            api.request(method, path, body and json.dumps(body), headers)
            response = api.getresponse()
            text = response.read().decode()
        if response.status >= 300:
            raise Failed(response.status, text)
        return text

    def get(self, path: str) -> dict:
        return json.loads(self.request("GET", path))

    def items(self, path: str) -> list[dict]:
        return self.get(path)["items"]

    def create_namespace(self, name: str) -> None:
        """A namespace that admits only pods of the `restricted` Pod Security Standard."""
        labels = {f"pod-security.kubernetes.io/{mode}": "restricted" for mode in ("enforce", "warn")}
        self.request("POST", "/api/v1/namespaces", {"metadata": {"name": name, "labels": labels}})
        account = f"/api/v1/namespaces/{name}/serviceaccounts/default"
        wait_until("the controllers run", lambda: self.get(account))
