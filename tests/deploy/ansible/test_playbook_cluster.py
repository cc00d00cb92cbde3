"""The three commands of docs/operations/first-cluster.md, and then the day-two playbooks under load."""

import ssl

import pytest

from deploy.ansible.support.administration import REGIONS, ROUTER, operating
from deploy.ansible.support.application import Application
from deploy.ansible.support.hosts import PROGRAMS
from support.drills.client import Client
from support.drills.drill import SHORT, Drill
from support.meridian import Failed, call, until

pytestmark = [pytest.mark.root(namespaces=True), pytest.mark.requires(*PROGRAMS)]


def expect_security(operator):
    cluster = operator.cluster
    for url in (cluster.layout["router"], cluster.nodes()[-1]["endpoint"]):
        with pytest.raises(Failed, match="only encrypted requests"):
            call(url, "ListTables", {})
        with pytest.raises(Failed, match="UnrecognizedClientException"):
            Client(url, cluster.tls, "unknown", "unknown").call("ListTables", {})
    for address in operator.nodes:
        host = operator.hosts[address]
        assert host.run("grep -c '\"encrypted\": *true' /var/lib/meridian/node.json") == "1"
        modes = host.run("cd /etc/meridian; stat -c '%a %U %G' *.key *.toml cluster.secret | sort -u")
        assert modes == "640 root meridian"
        assert (
            host.run("systemctl is-enabled meridian; ls /etc/meridian/ca.*")
            == "enabled\n/etc/meridian/ca.crt"
        )
    assert operator.hosts[ROUTER].run("ls /etc/meridian/*.key") == "/etc/meridian/router.key"


def replace(operator, old, new):
    (node,) = (node for node in operator.regions[REGIONS[0]] if node["address"] == old)
    node["address"] = new
    operator.hosts.boot(new)
    operator.render()


def expect_members(operator):
    addresses = [node["admin"].rsplit(":", 1)[0] for node in operator.members().values()]
    assert sorted(addresses) == sorted(operator.nodes)


def expect_rendered_certificates(operator):
    for address, name in [(ROUTER, "router.crt"), *((one, "tls.crt") for one in operator.nodes)]:
        text = (operator.rendered / "hosts" / address / name).read_text()
        rendered = text[text.index(ssl.PEM_HEADER) :].split()
        # Well below the interval at which a process would find the files without a reload.
        served = lambda address=address: ssl.get_server_certificate((address, 8000), timeout=5).split()
        until(f"{address} presents its new certificate", lambda s=served, r=rendered: s() == r, 20)


@pytest.mark.soak(minutes=15)
def test_deploy_and_maintain_a_cluster(program, ansible_bin, deb, folder, regions=3, nodes=3):
    with operating(program, ansible_bin, folder, regions, nodes) as operator:
        operator.variables["meridian_package"] = deb
        operator.render()
        assert operator.play("site.yaml").changed == {ROUTER, *operator.nodes}
        expect_members(operator)

        expect_security(operator)
        operator.render()
        operator.expect_no_change("site.yaml")

        operator.prepare_application()
        if regions > 1:
            with Drill(operator.cluster, "region-loss", *SHORT) as drill:
                drill.finish("passed")
            operator.cluster.healthy_state()
        application = Application(operator.cluster)
        pids = operator.pids()

        with application.running("adding a host"):
            operator.hosts.boot("10.1.0.21")
            operator.regions[REGIONS[0]].append({"address": "10.1.0.21", "zone": "a"})
            operator.render()
            operator.play("add-nodes.yaml")
            expect_members(operator)

        with application.running("replacing a running host"):
            replace(operator, "10.1.0.12", "10.1.0.22")
            operator.refused("site.yaml", "Run remove-nodes.yaml")
            operator.play("remove-nodes.yaml")
            expect_members(operator)
            states = operator.hosts["10.1.0.12"].run(
                "systemctl show --value -p ActiveState,UnitFileState meridian"
            )
            assert states.split() == ["inactive", "disabled"]

        # This host is a seed, and the first entry of cluster.json and of the router's configuration.
        with application.running("replacing a dead host"):
            operator.hosts.disconnect("10.1.0.11")
            operator.hosts["10.1.0.11"].destroy()
            replace(operator, "10.1.0.11", "10.1.0.23")
            operator.play("remove-nodes.yaml")
            expect_members(operator)

        with application.running("renewing the certificates"):
            operator.render("--renew-certificates")
            assert operator.play("renew-certificates.yaml").changed == {ROUTER, *operator.nodes}
            expect_rendered_certificates(operator)

        remaining = {address: pid for address, pid in operator.pids().items() if address in pids}
        assert remaining.items() <= pids.items(), "none of these steps needs to restart a node"
        operator.expect_no_change("remove-nodes.yaml")
        application.expect_all_writes(operator.cluster)
        operator.cluster.run("verify")
