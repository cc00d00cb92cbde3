"""Evacuates a region and fails it back repeatedly, on nine nodes with two routers and a round trip of 60 ms.

Through each router, boto3 clients with the default retry policy update the same counters with increments,
conditional writes and transactions. No update may be lost and no request may fail. The pause of a move is the
longest time for which any client got no response.
"""

import collections
import concurrent.futures
import itertools
import json
import statistics
import threading
import time

import boto3
import pytest
from botocore.exceptions import BotoCoreError, ClientError

from support.drills.deployment import add_second_router, deployed
from support.drills.handle import TABLE
from support.figures import Figures
from support.meridian import until

# Short enough for every counter to be written on both sides of a move within the replication lag.
THINK_S = 0.02
# The time after a move that counts towards its pause.
REST_S = 0.7
ONE = {":one": {"N": "1"}}


def key(counter):
    return {"TableName": TABLE, "Key": {"id": {"S": counter}}}


def increment(counter):
    return key(counter) | {"UpdateExpression": "ADD n :one", "ExpressionAttributeValues": ONE}


def value(item):
    return int(item["n"]["N"])


class Updater:
    """One client. `acknowledged` has a counter and its new value, if known, for each update."""

    def __init__(self, cluster, url, request):
        self.dynamodb = boto3.client(
            "dynamodb",
            endpoint_url=url,
            region_name=cluster.regions[0],
            aws_access_key_id=cluster.key_id,
            aws_secret_access_key=cluster.secret_key,
            verify=str(cluster.authority),
        )
        self.request, self.expected, self.retries = request, 0, 0
        self.acknowledged, self.responses, self.errors = [], [], []

    def add(self):
        response = self.dynamodb.update_item(**increment("added"), ReturnValues="UPDATED_NEW")
        self.acknowledged.append(("added", value(response["Attributes"])))
        return response

    def compare_and_set(self):
        try:
            response = self.dynamodb.update_item(
                **key("compared"),
                UpdateExpression="ADD n :one",
                ConditionExpression="attribute_not_exists(n) OR n = :expected",
                ExpressionAttributeValues=ONE | {":expected": {"N": str(self.expected)}},
                ReturnValues="UPDATED_NEW",
                ReturnValuesOnConditionCheckFailure="ALL_OLD",
            )
        except self.dynamodb.exceptions.ConditionalCheckFailedException as refusal:
            self.expected = value(refusal.response["Item"])
            return refusal.response
        self.expected = value(response["Attributes"])
        self.acknowledged.append(("compared", self.expected))
        return response

    def transact(self):
        counters = ["left", "right"]
        try:
            items = [{"Update": increment(counter)} for counter in counters]
            response = self.dynamodb.transact_write_items(TransactItems=items)
        except self.dynamodb.exceptions.TransactionCanceledException as refusal:
            codes = {reason["Code"] for reason in refusal.response["CancellationReasons"]}
            if codes - {"None"} != {"TransactionConflict"}:
                raise
            return refusal.response
        self.acknowledged += [(counter, None) for counter in counters]
        return response

    def run(self, stopped):
        while not stopped.wait(THINK_S):
            try:
                self.retries += self.request(self)["ResponseMetadata"]["RetryAttempts"]
                self.responses.append(time.monotonic())
            except (BotoCoreError, ClientError) as error:
                self.errors.append(f"{self.request.__name__}: {error}")

    def pause_ms(self, began, ended):
        gaps = itertools.pairwise([*self.responses, max(ended, self.responses[-1])])
        return 1000 * max(later - earlier for earlier, later in gaps if later > began and earlier < ended)


def move(cluster, routers, target, *words):
    """Runs an admin command, and returns when it began and when the clients had settled in the target."""
    began = time.monotonic()
    cluster.admin("region", *words)
    regions = lambda: {json.loads(cluster.get(f"{url}/admin/router/status"))["region"] for url in routers}
    until(f"both routers use {target}", lambda: regions() == {target})
    time.sleep(REST_S)
    return began, time.monotonic()


def converged(cluster, counter):
    clients = [cluster.client(cluster.nodes(region)[0]["endpoint"]) for region in cluster.regions]
    read = lambda client: value(client.call("GetItem", key(counter) | {"ConsistentRead": True})["Item"])
    until(f"the regions agree on {counter}", lambda: len(set(map(read, clients))) == 1)
    return read(clients[0])


def lost_updates(cluster, updaters):
    """By counter. Updates that returned the same value, and updates beyond the final value, are lost."""
    values = collections.defaultdict(list)
    for counter, returned in itertools.chain.from_iterable(one.acknowledged for one in updaters):
        values[counter].append(returned)
    lost = {}
    for counter, returned in values.items():
        known, final = [one for one in returned if one is not None], converged(cluster, counter)
        print(f"{counter}: {len(returned)} updates acknowledged, final value {final}")
        lost[counter] = max(len(known) - len(set(known)), len(returned) - final)
        # A transaction has an idempotency token, so even a retry is applied only once.
        assert known or final <= len(returned) or any(one.errors for one in updaters)
    return lost


@pytest.mark.soak(minutes=3)
@pytest.mark.root(namespaces=True)
def test_planned_moves_lose_no_update(program, folder, cycles=20, pause_ms_max=500):
    with deployed(program, folder) as cluster:
        cluster.create_table()
        second, second_admin = add_second_router(cluster)
        routers = [cluster.layout["router_admin"], second_admin]
        requests = Updater.add, Updater.add, Updater.add, Updater.compare_and_set, Updater.transact
        updaters = [
            Updater(cluster, url, one) for url in (cluster.layout["router"], second) for one in requests
        ]
        home, away = cluster.regions[:2]
        moves, stopped = collections.defaultdict(list), threading.Event()
        with concurrent.futures.ThreadPoolExecutor(len(updaters)) as pool:
            running = [pool.submit(one.run, stopped) for one in updaters]
            try:
                until(
                    "every client has a result", lambda: all(one.responses or one.errors for one in updaters)
                )
                assert not any(one.errors for one in updaters), [one.errors[:1] for one in updaters]
                for _ in range(cycles):
                    moves["evacuation"].append(move(cluster, routers, away, "evacuate", home, "--to", away))
                    moves["failback"].append(move(cluster, routers, home, "failback", home))
            finally:
                stopped.set()
            for one in running:
                one.result()
        lost = lost_updates(cluster, updaters)
        errors = [error for one in updaters for error in one.errors]
        retries = sum(one.retries for one in updaters)
        print(f"{cycles} cycles: {sum(lost.values())} lost updates, {len(errors)} errors, {retries} retries")
        with Figures() as figures:
            for name, spans in moves.items():
                pauses = [max(one.pause_ms(*span) for one in updaters) for span in spans]
                figures.check(f"median pause, {name}", statistics.median(pauses), pause_ms_max, "ms")
                for one in updaters:
                    own = [one.pause_ms(*span) for span in spans]
                    figures.record(f"median pause of a client, {name}", statistics.median(own))
                    client = f"{one.request.__name__} through {one.dynamodb.meta.endpoint_url}"
                    print(f"  {client}: median {statistics.median(own):.0f} ms, longest {max(own):.0f} ms")
            assert lost == dict.fromkeys(("added", "compared", "left", "right"), 0)
            assert not errors
