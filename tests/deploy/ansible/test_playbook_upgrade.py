"""An upgrade under load from an earlier release. Releases 0.2.0 and 0.3.0 reject some newer settings."""

import pytest

from deploy.ansible.support.administration import REGIONS, ROUTER, operating
from deploy.ansible.support.application import Application
from deploy.ansible.support.hosts import PROGRAMS
from deploy.packages.support.packages import version_of

pytestmark = [pytest.mark.root(namespaces=True), pytest.mark.requires(*PROGRAMS)]

FEATURE_LEVEL = 5
SETTINGS_SINCE_0_3_0 = ("auto_join", "listen_regional")
SETTINGS_SINCE_0_4_0 = ("follow_routers", "leave_degraded")


def running_versions(operator):
    units = [(ROUTER, "meridian-router"), *((address, "meridian") for address in operator.nodes)]
    script = "/proc/$(systemctl show --value -p MainPID {})/exe -V"
    return {operator.hosts[address].run(script.format(unit)) for address, unit in units}


def hosts_with(operator, settings):
    script = f"grep -E '^({'|'.join(settings)})' /etc/meridian/*.toml || true"
    return {address for address in (ROUTER, *operator.nodes) if operator.hosts[address].run(script)}


def start_times(operator):
    """The hosts share a monotonic clock."""
    script = "systemctl show --value -p ExecMainStartTimestampMonotonic {}"
    router = int(operator.hosts[ROUTER].run(script.format("meridian-router")))
    return [int(operator.hosts[one].run(script.format("meridian"))) for one in operator.nodes], router


@pytest.mark.soak(minutes=20)
def test_upgrade_from_the_released_package(
    program, ansible_bin, deb, released, released_deb, folder, regions=3, nodes=3, rollback=True
):
    # Release 0.2.0 reports its version as 0.1.0.
    old_level = {"0.1.0": 1, "0.3.0": 2, "0.4.0": 3, "0.5.0": 4}[version_of(released)]
    is_0_2_0 = old_level == 1
    since_0_4_0 = old_level >= 3
    newer_settings = SETTINGS_SINCE_0_4_0 + (SETTINGS_SINCE_0_3_0 if is_0_2_0 else ())
    with operating(program, ansible_bin, folder, regions, nodes) as operator:
        # The release that creates the directory decides the routers' settings. Release 0.2.0 cannot render.
        if is_0_2_0:
            (operator.rendered / "hosts-0.2.0").mkdir(parents=True)
        operator.render(program=program if is_0_2_0 else released)
        operator.play("site.yaml", meridian_package=released_deb)
        old = running_versions(operator)
        operator.prepare_application()
        application = Application(operator.cluster)

        # Without load, because a new node of release 0.2.0 can serve before it knows the access keys.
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
        if is_0_2_0:
            operator.refused("finalize.yaml", "upgrade every node first")
        else:
            # The nodes are already at the highest level that they know.
            operator.expect_no_change("finalize.yaml")

        with application.running("upgrading"):
            operator.play("upgrade.yaml", meridian_package=deb)
            new = running_versions(operator)
            assert len(new) == 1 and new != old
            nodes_started, router_started = start_times(operator)
            assert max(nodes_started) < router_started
            operator.expect_no_change("upgrade.yaml", meridian_package=deb)
            operator.expect_no_change("site.yaml", meridian_package=deb)
            assert hosts_with(operator, newer_settings) == ({ROUTER} if since_0_4_0 else set())
            assert operator.cluster.admin("status")["feature_level"] == old_level

        if rollback:
            with application.running("rolling back and upgrading again"):
                operator.play("upgrade.yaml", meridian_package=released_deb)
                assert running_versions(operator) == old
                operator.play("upgrade.yaml", meridian_package=deb)

        with application.running("finalizing"):
            nodes_started, router_started = start_times(operator)
            if not is_0_2_0:
                operator.router_settings = dict.fromkeys(SETTINGS_SINCE_0_4_0, True)
                operator.render()
            operator.play("finalize.yaml")
            assert operator.cluster.admin("status")["feature_level"] == FEATURE_LEVEL
            assert hosts_with(operator, SETTINGS_SINCE_0_3_0) == {ROUTER, *operator.nodes}
            assert hosts_with(operator, SETTINGS_SINCE_0_4_0) == {ROUTER}
            router_kept_running = start_times(operator)[1] == router_started
            assert router_kept_running == since_0_4_0, "only a new setting restarts it"
            if is_0_2_0:
                assert min(start_times(operator)[0]) > router_started
            else:
                assert start_times(operator)[0] == nodes_started, "no setting of a node has changed"
            operator.expect_no_change("finalize.yaml")
            operator.refused("upgrade.yaml", "this release does not support", meridian_package=released_deb)

        assert running_versions(operator) == new
        application.expect_all_writes(operator.cluster)
        operator.cluster.run("verify")
