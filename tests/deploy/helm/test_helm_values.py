"""The chart without a cluster: its lint, its package, and the values that it refuses."""

import re
import shutil
import tarfile

import pytest

from deploy.helm.support.control_plane import run
from deploy.helm.support.release import CHART, flags
from support.meridian import ROOT

pytestmark = [pytest.mark.soak, pytest.mark.requires("helm")]

EU = {"name": "eu", "service": "meridian.eu.svc.cluster.local", "firstId": 1001, "count": 3}
MONITORING = {"monitoring.serviceMonitor": True, "monitoring.alerts": True, "monitoring.dashboard": True}
DRILL = {"drill.enabled": True, "drill.keySecretName": "drill-key", "otherRegions": [EU]}
REFUSED = [
    ({"region": ""}, "set the value `region`"),
    ({"region": "us east"}, "region"),
    ({"replicas": 5}, "replicas"),
    ({"node.count": 0}, "count"),
    ({"node.firstId": 0}, "firstId"),
    ({"node.storage.size": "100"}, "size"),
    ({"tls.certManager.issuerRef": {"kind": "Issuer"}}, "name"),
    ({"otherRegions": [{"name": "eu"}]}, "service"),
    ({"otherRegions": [EU | {"firstId": 3}]}, "the node ids of regions us and eu overlap"),
    ({"otherRegions": [EU | {"name": "us"}]}, "repeats the name or service of region us"),
    ({"node.settings.encryption_key_file": "/key"}, "node.settings.encryption_key_file cannot be set"),
    ({"node.settings.node_id": 7}, "node.settings.node_id cannot be set"),
    ({"drill.schedule": "weekly"}, "schedule"),
    ({"drill.enabled": True}, "set drill.keySecretName"),
    (DRILL | {"router.count": 0}, "a drill needs a router"),
    (DRILL | {"otherRegions": []}, "with one region, set drill.scenario"),
    (DRILL | {"otherRegions": [EU | {"witness": True}]}, "needs a data region in otherRegions"),
    (DRILL | {"drill.abortUnless": "curl https://shop.example"}, "abortUnless"),
    ({"router.order": ["mars"]}, "router.order names mars"),
    ({"router.order": ["eu"], "otherRegions": [EU | {"witness": True}]}, "router.order names eu"),
    ({"router.settings.tls.mode": "off"}, "router.settings.tls cannot be set"),
]


def template(values, *arguments, name="meridian", chart=CHART, check=True):
    return run("helm", "template", name, chart, *flags({"region": "us"} | values), *arguments, check=check)


def test_lint():
    everything = MONITORING | {"otherRegions": [EU], "tls.certManager.issuerRef.name": "ca", "userId": None}
    for values in ({}, everything, DRILL, {"router.count": 0, "node.spread": "preferred"}):
        run("helm", "lint", "--strict", CHART, *flags({"region": "us"} | values))


def test_bad_values_are_refused():
    for values, message in REFUSED:
        done = template(values, check=False)
        assert done.returncode != 0 and message in done.stderr, (values, done.stderr)
    assert "choose another release name" in template({}, name="x" * 32, check=False).stderr


def test_a_kubernetes_that_does_not_pause_between_restarts_is_refused():
    """`test_a_region_survives_upgrades_and_reinstallation` measures the pause."""
    assert "kubeVersion" in template({}, "--kube-version=1.33.4", check=False).stderr
    assert "minReadySeconds: 30\n" in template({}, "--kube-version=1.34.0-eks-1").stdout


def test_the_package_has_this_version_and_the_files_of_prometheus(folder):
    version = re.search(r'^version = "(.*)"', (ROOT / "Cargo.toml").read_text(), re.MULTILINE)[1]
    run("helm", "package", CHART, "--destination", folder)
    package = folder / f"meridian-{version}.tgz"
    assert f'image: "meridian:{version}"' in template(MONITORING, chart=package).stdout
    with tarfile.open(package) as archive:
        for name in ("alerts.yaml", "dashboard.json"):
            packaged = archive.extractfile(f"meridian/files/{name}").read()
            assert packaged == (ROOT / "deploy/prometheus" / name).read_bytes()


def test_a_checkout_without_symbolic_links_is_refused(folder):
    chart = shutil.copytree(CHART, folder / "meridian")
    (chart / "files/dashboard.json").write_text("../../../prometheus/dashboard.json")
    assert "must be a symbolic link" in template(MONITORING, chart=chart, check=False).stderr


def test_settings_keep_their_types(folder):
    values = folder / "values.yaml"
    values.write_text(
        "node: {firstId: 900000, settings: {engine_cache_bytes: 4294967296, buckets: {a.b: /c}}}"
    )
    manifest = template({}, "--values", values).stdout
    for line in ("engine_cache_bytes = 4294967296", 'buckets."a.b" = "/c"', "start: 900000"):
        assert f" {line}\n" in manifest


def test_default_settings_are_enabled_unless_the_values_disable_them():
    defaults = {"read_leases": "node", "follow_routers": "router", "leave_degraded": "router"}
    enabled = template({}, "--is-upgrade").stdout
    disabled = template({f"{part}.settings.{name}": False for name, part in defaults.items()}).stdout
    for name in defaults:
        assert re.findall(rf" {name} = (.*)", enabled) == ["true"]
        assert re.findall(rf" {name} = (.*)", disabled) == ["false"]


def test_an_upgrade_does_not_bootstrap():
    assert "kind: Job" in template({}).stdout
    assert "kind: Job" not in template({}, "--is-upgrade").stdout
    assert "kind: Job" not in template({"bootstrap.enabled": False}).stdout


def test_a_drill_is_scheduled_only_on_request():
    assert "CronJob" not in template({}).stdout
    only = "--show-only=templates/jobs/drill.yaml"
    manifest = template(DRILL, only).stdout
    assert "concurrencyPolicy: Forbid" in manifest and "backoffLimit: 0" in manifest
    assert re.search(r"- drill\s+- evacuate\s+- --unattended\n", manifest) and "data.key" not in manifest
    scenario = {"drill.scenario": '[[step]]\nfault = "crash"', "drill.options": ["--rto-max=5s"]}
    manifest = template(DRILL | scenario, only).stdout
    assert re.search(r"- run\s+- /etc/meridian/drill/scenario.toml\s+- --unattended\n", manifest)
    assert "- --rto-max=5s\n" in manifest and '    fault = "crash"' in manifest
    manifest = template(DRILL | {"drill.claimName": "reports"}, only).stdout
    assert 'claimName: "reports"' in manifest and "emptyDir" not in manifest


def test_the_cluster_file_restricts_the_order_of_removals():
    assert '"consecutive_ids": true' in template({}).stdout
