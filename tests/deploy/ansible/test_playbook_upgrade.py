"""An upgrade under load from the previous release."""

import pytest

from deploy.ansible.support.administration import REGIONS, ROUTER, operating
from deploy.ansible.support.application import Application
from deploy.ansible.support.hosts import PROGRAMS

pytestmark = [pytest.mark.root(namespaces=True), pytest.mark.requires(*PROGRAMS)]

RELEASED_FEATURE_LEVEL = 5
FEATURE_LEVEL = 6


def running_binaries(operator):
    units = [(ROUTER, "meridian-router"), *((address, "meridian") for address in operator.nodes)]
    script = "sha256sum </proc/$(systemctl show --value -p MainPID {})/exe"
    return {operator.hosts[address].run(script.format(unit)) for address, unit in units}


def start_times(operator):
    """The hosts share a monotonic clock."""
    script = "systemctl show --value -p ExecMainStartTimestampMonotonic {}"
    router = int(operator.hosts[ROUTER].run(script.format("meridian-router")))
    return [int(operator.hosts[one].run(script.format("meridian"))) for one in operator.nodes], router


@pytest.mark.soak(minutes=20)
def test_upgrade_from_the_released_package(
    program, ansible_bin, deb, released, released_deb, folder, regions=3, nodes=3, rollback=True
):
    with operating(program, ansible_bin, folder, regions, nodes) as operator:
        operator.render(program=released)
        operator.play("site.yaml", meridian_package=released_deb)
        old = running_binaries(operator)
        operator.prepare_application()
        application = Application(operator.cluster)

        operator.hosts.boot("10.1.0.21")
        operator.regions[REGIONS[0]].append({"address": "10.1.0.21", "zone": "a"})
        operator.render()
        operator.refused("site.yaml", "Use upgrade.yaml", meridian_package=deb)
        operator.play("site.yaml", meridian_package=released_deb)
        assert len(operator.members()) == len(operator.nodes)

        # The new binary's health check must also detect a problem among old nodes.
        operator.hosts[operator.nodes[-1]].run("systemctl stop meridian")
        operator.refused("upgrade.yaml", "does not answer", meridian_package=deb, meridian_timeout_s=4)
        operator.hosts[operator.nodes[-1]].run("systemctl start meridian")
        # The nodes are already at the highest level that they know.
        operator.expect_no_change("finalize.yaml")

        with application.running("upgrading"):
            operator.play("upgrade.yaml", meridian_package=deb)
            new = running_binaries(operator)
            assert len(new) == 1 and new != old
            nodes_started, router_started = start_times(operator)
            assert max(nodes_started) < router_started
            operator.expect_no_change("upgrade.yaml", meridian_package=deb)
            operator.expect_no_change("site.yaml", meridian_package=deb)
            assert operator.cluster.admin("status")["feature_level"] == RELEASED_FEATURE_LEVEL

        if rollback:
            with application.running("rolling back and upgrading again"):
                operator.play("upgrade.yaml", meridian_package=released_deb)
                assert running_binaries(operator) == old
                operator.play("upgrade.yaml", meridian_package=deb)

        with application.running("finalizing"):
            started = start_times(operator)
            operator.play("finalize.yaml")
            assert operator.cluster.admin("status")["feature_level"] == FEATURE_LEVEL
            assert start_times(operator) == started, "no setting has changed"
            operator.expect_no_change("finalize.yaml")
            operator.refused("upgrade.yaml", "this release does not support", meridian_package=released_deb)

        assert running_binaries(operator) == new
        application.expect_all_writes(operator.cluster)
        operator.cluster.run("verify")
