"""What the playbooks refuse, and that a refusal changes no host. The router shares a node's host."""

import contextlib
import os
import re
import secrets
import subprocess
import time

import pytest

from deploy.ansible.support.administration import REGIONS, operating
from deploy.ansible.support.application import Application
from deploy.ansible.support.hosts import PROGRAMS
from support.meridian import until

pytestmark = [pytest.mark.root(namespaces=True), pytest.mark.requires(*PROGRAMS)]
FIRST, SECOND, LAST = "10.1.0.11", "10.1.0.12", "10.1.0.13"
HEALTH_CHECK = r"is healthy\] \*+\nok"


@contextlib.contextmanager
def small(program, ansible_bin, folder):
    with operating(program, ansible_bin, folder, regions=1, nodes=3) as operator:
        operator.routers = [{"address": FIRST, "port": 8090}]
        operator.render()
        yield operator


@contextlib.contextmanager
def altered(host, file, script):
    host.run(f"cp -p {file} /root/original; {script}")
    yield
    host.run(f"cp -p /root/original {file}")


@pytest.mark.soak(minutes=4)
def test_unfit_hosts_and_a_second_bootstrap(program, ansible_bin, tarball, folder):
    with small(program, ansible_bin, folder) as operator:
        last = operator.hosts[LAST]
        operator.refused("site.yaml", "-e meridian_package=FILE")
        operator.variables["meridian_package"] = os.path.relpath(tarball, folder)
        operator.refused("add-nodes.yaml", "Run site.yaml first")
        operator.refused("site.yaml", "without --limit", "--limit", LAST)

        # The hosts share one clock, so the administration machine's reading of it is replaced.
        operator.refused(
            "check.yaml", "The clock differs", meridian_started_ms=int(time.time() + 3600) * 1000
        )
        last.run("mkdir /var/lib/meridian; mount -t tmpfs -o size=8m small /var/lib/meridian")
        last.run(f"ip route add prohibit {SECOND}")
        output = operator.refused("site.yaml", "/var/lib/meridian has 8 MiB free").output
        assert f"cannot reach {SECOND}:8200" in output
        last.run(f"umount /var/lib/meridian; ip route del prohibit {SECOND}")

        last.run(f"systemd-run --quiet --unit other python3 -m http.server --bind {LAST} 8100")
        until("the port is in use", lambda: last.run("ss -Hltn sport = 8100"))
        operator.refused("site.yaml", f"{LAST}:8100 is not available for listen_admin")
        last.run("systemctl stop other")

        operator.expect_no_change("check.yaml")
        before = operator.host_states()
        operator.play("site.yaml", "--check")
        assert operator.host_states() == before
        # An interrupted run continues where it stopped.
        operator.play("install.yaml")
        operator.play("site.yaml", "-vvv")
        identity = operator.cluster.admin("status", "--check")["cluster_id"]
        record = operator.rendered / "cluster.id"
        assert record.read_text().strip() == identity

        # A new region joins the existing cluster even if the record was lost.
        record.unlink()
        operator.hosts.boot("10.2.0.11")
        operator.regions[REGIONS[1]] = [{"address": "10.2.0.11"}]
        operator.render()
        operator.play("site.yaml")
        assert len(operator.members()) == 4
        assert operator.cluster.admin("status")["cluster_id"] == record.read_text().strip() == identity

        for address in operator.nodes:
            operator.hosts[address].run("systemctl stop meridian; find /var/lib/meridian -mindepth 1 -delete")
        operator.refused("site.yaml", f"Cluster {identity} was bootstrapped from this directory")


@pytest.mark.soak(minutes=3)
def test_unsafe_changes_are_refused(program, ansible_bin, deb, folder):
    with small(program, ansible_bin, folder) as operator:
        operator.play("site.yaml", meridian_package=deb)
        last = operator.hosts[LAST]

        # From here on, a run that passed the checks would change every node.
        operator.settings["log_level"] = "info,meridian_raft=warn"
        operator.render()
        for name in ("data.key", "archive.key", "cluster.secret"):
            other = secrets.token_hex(32)
            with altered(last, f"/etc/meridian/{name}", f"echo {other} >/etc/meridian/{name}"):
                run = operator.refused("site.yaml", f"/etc/meridian/{name} differs", "-vvv")
                assert other not in run.output
        with altered(last, "/etc/meridian/node.toml", "sed -i s/data.key/own.key/ /etc/meridian/node.toml"):
            operator.refused("site.yaml", "no longer names this host's encryption key")
        subprocess.run([program, "cert", "ca", "prod", "--dir", folder / "shared"], check=True)
        with altered(last, "/etc/meridian/ca.crt", "cp /mnt/shared/ca.crt /etc/meridian/"):
            operator.refused("renew-certificates.yaml", "has none of the authorities")

        config = operator.rendered / "hosts" / LAST / "node.toml"
        config.write_text(f"no_such_setting = 1\n{config.read_text()}")
        operator.refused("site.yaml", "no_such_setting")
        operator.settings["data_dir"] = "/srv/meridian"
        operator.render()
        operator.refused("site.yaml", "move its data first")
        del operator.settings["data_dir"]
        operator.render()

        # A stopped node receives its files, which it may need in order to start.
        last.run("systemctl stop meridian")
        before = operator.host_states()
        status, run = operator.attempt("configure.yaml", meridian_timeout_s=4)
        assert status != 0 and "does not answer" in run.output and run.changed == {LAST}
        assert operator.host_states() | {LAST: ""} == before | {LAST: ""}


@pytest.mark.soak(minutes=6)
def test_secrets_are_rotated(program, ansible_bin, deb, folder):
    with small(program, ansible_bin, folder) as operator:
        operator.play("site.yaml", meridian_package=deb)
        operator.prepare_application()
        application, last = Application(operator.cluster), operator.hosts[LAST]

        before, pids, credential = operator.host_states(), operator.pids(), secrets.token_hex(16)
        settings = operator.settings
        operator.settings = settings | {
            "buckets.exports": "s3://exports",
            "bucket_options.aws_endpoint": "https://127.0.0.1:9000",
            "bucket_options.aws_access_key_id": "exporter",
            "bucket_options.aws_secret_access_key": credential,
        }
        operator.render()
        output = operator.play("site.yaml", "--check").output
        assert '+exports = "s3://exports"' in output and credential not in output
        assert operator.host_states() == before
        operator.settings = settings

        with application.running("rotating the master key"):
            (operator.rendered / "secrets/data-2.key").write_text(secrets.token_hex(32))
            operator.settings["encryption_key_file"] = "/etc/meridian/data-2.key"
            operator.settings["encryption_old_key_files"] = ["/etc/meridian/data.key"]
            operator.render()
            assert re.search(HEALTH_CHECK, operator.play("site.yaml").output)
            assert not operator.pids().items() & pids.items()
            del operator.settings["encryption_old_key_files"]
            operator.render()
            run = operator.play("configure.yaml", meridian_require_health=False)
            assert not re.search(HEALTH_CHECK, run.output)
            assert "/etc/meridian/data.key" not in last.run("cat /etc/meridian/node.toml")

        with application.running("rotating the cluster secret"):
            file = operator.rendered / "secrets/cluster.secret"
            old, new = file.read_text().strip(), secrets.token_hex(32)
            for lines in ([old, new], [new, old], [new]):
                file.write_text("\n".join(lines) + "\n")
                operator.render()
                copy = f"src={file} dest=/etc/meridian/ group=meridian mode=0640"
                hosts = "meridian_nodes:meridian_routers"
                assert operator.ansible("ansible", hosts, "--become", "-m", "copy", "-a", copy)[0] == 0
                assert operator.play("configure.yaml").changed == set(operator.nodes)

        with application.running("reinstalling a host"):
            last.destroy()
            operator.hosts.boot(LAST)
            operator.play("site.yaml", meridian_package=deb)
            assert set(operator.members()) == {1, 2, 3}
        application.expect_all_writes(operator.cluster)
