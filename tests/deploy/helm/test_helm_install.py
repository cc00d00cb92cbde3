"""The chart against a real API server and its controllers. No pod is scheduled."""

import contextlib
import json

import pytest

from deploy.helm.support.control_plane import PROGRAMS, ControlPlane, wait_until
from deploy.helm.support.release import Release, install_crds, random_secret
from support.meridian import ROOT

pytestmark = [pytest.mark.root(namespaces=True), pytest.mark.requires(*PROGRAMS)]

EVERYTHING = {
    "otherRegions": [{"name": "eu", "service": "meridian.eu.svc.cluster.local", "firstId": 1001, "count": 3}],
    "image.pullSecrets": ["registry"],
    "tls.certManager": {"issuerRef": {"name": "ca", "kind": "ClusterIssuer"}, "routerNames": ["db.example"]},
    "node.spread": "preferred",
    "node.serviceAccountName": "default",
    "node.storage.className": "fast",
    "node.env": [{"name": "AWS_REGION", "value": "us"}],
    "node.volumes": [{"name": "audit", "emptyDir": {}}],
    "node.volumeMounts": [{"name": "audit", "mountPath": "/var/log/meridian"}],
    "node.podAnnotations": {"team": "data"},
    "node.nodeSelector": {"pool": "data"},
    "node.tolerations": [{"key": "data", "operator": "Exists"}],
    "router.service": {"type": "NodePort", "annotations": {"team": "data"}},
    "monitoring": {
        "serviceMonitor": True,
        "alerts": True,
        "dashboard": True,
        "labels": {"release": "metrics"},
    },
}


@pytest.mark.soak
def test_every_object_is_valid_and_every_pod_is_admitted(folder, program):
    with contextlib.ExitStack() as held:
        plane = ControlPlane(folder, held)
        install_crds()
        for region, values in (("plain", {}), ("everything", EVERYTHING)):
            release = Release(plane, program, region, values)
            strict = (
                "apply",
                "--dry-run=server",
                "--validate=strict",
                "--warnings-as-errors",
                "--filename=-",
            )
            manifest = release.helm("template").stdout
            release.kubectl(*strict, stdin=manifest)
            for right, wrong, error in (
                ("minReadySeconds", "minReady", "unknown field"),
                ("allowPrivilegeEscalation: false", "allowPrivilegeEscalation: true", "PodSecurity"),
            ):
                assert (
                    error
                    in release.kubectl(*strict, stdin=manifest.replace(right, wrong), check=False).stderr
                )

            assert "Region" in release.helm("install").stdout
            wait_for_pods(release, node=3, router=2, bootstrap=1)
            release.upgrade({"node.count": 5, "image.tag": "next"})
            wait_for_pods(release, node=5)
            # The first Job has not succeeded, so one with the new values takes its place.
            wait_until("one Job is left", lambda: len(release.jobs()) == 1)  # noqa: B023
            (container,) = release.jobs()[0]["spec"]["template"]["spec"]["containers"]
            assert f"--nodes={8 if values else 5}" in container["args"]

        (rules,) = plane.items("/apis/monitoring.coreos.com/v1/prometheusrules")
        alerts = (ROOT / "deploy/prometheus/alerts.yaml").read_text()
        assert sum(len(group["rules"]) for group in rules["spec"]["groups"]) == alerts.count("- alert:")
        dashboard = plane.get(f"{release.api}/configmaps/meridian-dashboard")
        assert (
            dashboard["metadata"]["labels"].items()
            >= {"grafana_dashboard": "1", "release": "metrics"}.items()
        )
        shipped = (ROOT / "deploy/prometheus/dashboard.json").read_text()
        assert json.loads(dashboard["data"]["meridian.json"]) == json.loads(shipped)


@pytest.mark.soak
def test_a_different_secret_stops_the_run(folder, program):
    with contextlib.ExitStack() as held:
        release = Release(ControlPlane(folder, held), program, "us", {"node.firstId": 4})
        release.put_certificates(range(4, 6))
        assert "meridian-tls lacks node-6.crt, node-6.key" in release.refusal("install")
        release.put_certificates(range(1, 10))
        release.helm("install")
        wait_for_pods(release, node=3)
        release.put_secrets({"data.key": random_secret()}, name="other")

        def check_refusals(verb):
            for key in ("cluster.secret", "data.key"):
                release.put_secrets({key: random_secret()})
                assert f"{key} in the Secret meridian-secrets is missing or differs" in release.refusal(verb)
            release.kubectl("delete", "secret", "meridian-secrets")
            assert "is missing or differs" in release.refusal(verb)
            release.put_secrets()
            assert "in the Secret other is missing or differs" in release.refusal(
                verb, {"secretName": "other"}
            )
            assert "region cannot be changed" in release.refusal(verb, {"region": "eu"})

        check_refusals("upgrade")
        assert "node.firstId is 4 and cannot be lowered" in release.refusal("upgrade", {"node.firstId": 1})
        release.helm("upgrade")

        # The volumes outlive the release.
        release.helm("uninstall")
        check_refusals("install")
        assert "belong to nodes 4 to 6" in release.refusal("install", {"node.firstId": 7})
        release.helm("install")

        # A planned rotation.
        release.put_secrets(
            {"cluster.secret": (release.secrets / "cluster.secret").read_text() + random_secret()}
        )
        assert "delete secret meridian-record" in release.refusal("upgrade")
        release.kubectl("delete", "secret", "meridian-record")
        release.helm("upgrade")
        release.put_secrets()
        assert "cluster.secret in the Secret" in release.refusal("upgrade")

        # Without volumes there is nothing to protect.
        release.helm("uninstall")
        release.kubectl("delete", "pvc", "--all")
        release.helm("install", values={"secretName": "other"})


@pytest.mark.soak
def test_rendered_manifests_cannot_name_another_secret(folder, program):
    with contextlib.ExitStack() as held:
        release = Release(ControlPlane(folder, held), program, "us")
        release.apply_template()
        release.apply_template({"image.tag": "next"})
        assert "Forbidden" in release.apply_template({"secretName": "other"}, check=False).stderr
        for name in ("meridian", "meridian-router"):
            volumes = release.kubectl("get", "statefulset", name, "--output=jsonpath={..volumes}").stdout
            assert '"meridian-secrets"' in volumes


@pytest.mark.soak
def test_an_upgrade_adds_the_default_settings_and_their_annotation(folder, program):
    defaults = {"follow_routers", "leave_degraded", "read_leases"}
    with contextlib.ExitStack() as held:
        release = Release(ControlPlane(folder, held), program, "us")

        def enabled_after(verb, values=None):
            release.helm(verb, "--no-hooks", values=values)
            files = release.kubectl("get", "configmaps", "--output=jsonpath={..data}").stdout
            return {name for name in defaults if f"{name} = true" in files}

        assert enabled_after("install") == defaults
        release.kubectl("annotate", "configmaps,secrets", "--all", "meridian/defaults-")
        assert enabled_after("upgrade", {"image.tag": "next"}) == defaults
        # The chart of 0.6.0 needs the annotation to keep the settings after a rollback.
        for kind, name in (("configmap", "meridian"), ("secret", "meridian-record")):
            metadata = json.loads(release.kubectl("get", kind, name, "--output=json").stdout)["metadata"]
            assert metadata["annotations"]["meridian/defaults"] == "true"


def wait_for_pods(release, **counts):
    found = lambda: {component: len(release.pods(component)) for component in counts}
    wait_until(f"the controllers have created {counts}", lambda: found() == counts)
