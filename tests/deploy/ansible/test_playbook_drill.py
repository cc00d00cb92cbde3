"""The playbooks install the scheduled drill, and systemd runs it in the unit's sandbox."""

import json
import tarfile

import pytest

from deploy.ansible.support.administration import ROUTER, operating
from deploy.ansible.support.hosts import PROGRAMS
from support.drills.drill import LIGHT
from support.drills.schedule import add_drill_key
from support.meridian import ROOT

pytestmark = [pytest.mark.root(namespaces=True), pytest.mark.requires(*PROGRAMS)]

TIMER_STATE = "systemctl show --value -p ActiveState,UnitFileState meridian-drill.timer"


def small_tarball(program, folder):
    """The part of a tarball that the playbooks install."""
    with tarfile.open(folder / "meridian.tar", "w") as archive:
        archive.add(program, "bin/meridian")
        archive.add(ROOT / "deploy/systemd", "lib/systemd/system")
    return folder / "meridian.tar"


@pytest.mark.soak(minutes=6)
def test_the_playbooks_schedule_a_drill_that_passes(program, ansible_bin, folder):
    with operating(program, ansible_bin, folder, regions=2, nodes=1) as operator:
        operator.render()
        operator.play("site.yaml", meridian_package=small_tarball(program, folder))
        key = add_drill_key(operator.cluster)
        operator.prepare_application()
        cluster, router = operator.cluster, operator.hosts[ROUTER]
        cluster.client().create_table("leases", [])
        cluster.healthy_state()

        operator.variables |= {
            "meridian_drill_host": ROUTER,
            "meridian_drill": f"evacuate --trials 1 --p99-limit 5s {' '.join(LIGHT)}",
            "meridian_drill_abort_unless": f"{cluster.layout['router_admin']}/health/live?a=1&b=%20",
            "meridian_drill_calendar": "2099-01-01 10:00 UTC",
        }
        operator.refused("schedule-drill.yaml", "must contain the output of")
        (operator.rendered / "secrets/drill-key.json").write_text(json.dumps(key))
        run = operator.play("schedule-drill.yaml")
        assert run.changed == {ROUTER} and key["secret_access_key"] not in run.output
        operator.expect_no_change("schedule-drill.yaml")
        assert router.run(TIMER_STATE).split() == ["active", "enabled"]
        assert "2099" in router.run("systemctl show -p TimersCalendar meridian-drill.timer")

        log = router.run("systemctl start meridian-drill.service || true; journalctl -u meridian-drill")
        assert router.run("systemctl show --value -p Result meridian-drill.service") == "success", log
        report = json.loads(router.run("cat /var/lib/meridian-drill/report/report.json"))
        assert report["verdict"] == "passed", log

        operator.play("schedule-drill.yaml", meridian_drill_enabled=False)
        assert router.run(TIMER_STATE).split() == ["inactive", "disabled"]
