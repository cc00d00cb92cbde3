"""What DescribeTable and `admin status` show of a key that nodes lack."""

import secrets

import pytest

from support.meridian import call, create_table, get, insist, until
from support.single_node import TABLE, SingleNode


@pytest.mark.ci
def test_a_key_that_is_not_used_is_reported(program, folder):
    for name in "master", "orders":
        (folder / name).write_text(secrets.token_hex(32))
    master = f'require_named_keys = false\nencryption_key_file = "{folder}/master"'
    named = f'{master}\nnamed_keys.orders.file = "{folder}/orders"'
    with SingleNode(program, folder / "1", master) as first, SingleNode(program, folder / "2") as second:

        def restart(node, settings):
            node.kill()
            node.configure(f'seeds = ["{first.peer}"]\n{settings}' if node is second else settings)
            node.spawn()

        def shown(node):
            return call(node.url, "DescribeTable", {"TableName": TABLE})["Table"]["SSEDescription"]["Status"]

        def status():
            result = first.ask("status")
            return result.stdout + result.stderr

        second.command += ["--set", "node_id=2"]
        first.spawn()
        restart(second, master)
        init = ["cluster", "init", "--nodes", "2"]
        until("the cluster is initialized", lambda: first.ask(*init).returncode == 0)
        until("the node is ready", lambda: get(f"http://{first.admin}/health/ready"))
        create_table(first.url, TABLE)
        key = {"Enabled": True, "SSEType": "KMS", "KMSMasterKeyId": "alias/orders"}
        insist(first.url, "UpdateTable", {"TableName": TABLE, "SSESpecification": key})
        until("the key is reported as unused", lambda: "no effect: no node has the key orders" in status())
        assert shown(first) == "ENABLED"

        restart(first, named)
        until("the other node is reported", lambda: "node 2 lacks the key orders" in status())
        until("both nodes show it", lambda: shown(first) == shown(second) == "UPDATING")

        restart(second, named)
        until("the key is in use", lambda: shown(first) == shown(second) == "ENABLED")
        assert "the key orders" not in status()
