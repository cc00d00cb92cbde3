"""Clients that transfer money between two tables, and check that each transfer is applied exactly once."""

import itertools
import random
import threading
import time

from support.meridian import Failed, call, until

TABLES = ("checking", "savings")
# A client then sends its request to the next endpoint.
TIMEOUT_S = 2
PAUSE_S = 0.1
# How long a client repeats one request before the test fails.
PATIENCE_S = 120
# The client errors after which an application repeats its request at the same endpoint.
TEMPORARY = ("TransactionCanceledException", "TransactionInProgressException", "ThrottlingException")


def is_temporary(error):
    return isinstance(error, Failed) and error.status < 500 and any(name in error.body for name in TEMPORARY)


def is_refusal(error):
    """Whether an application would give up."""
    return isinstance(error, Failed) and error.status < 500 and not is_temporary(error)


def transfer_request(account, amount, token):
    """Moves an amount from the first table to the second."""

    def add(table, change):
        update = {
            "TableName": table,
            "Key": {"id": {"S": account}},
            "UpdateExpression": "ADD balance :change",
            "ExpressionAttributeValues": {":change": {"N": str(change)}},
        }
        return {"Update": update}

    return {"TransactItems": [add(TABLES[0], -amount), add(TABLES[1], amount)], "ClientRequestToken": token}


def read_request(account):
    return {"TransactItems": [{"Get": {"TableName": name, "Key": {"id": {"S": account}}}} for name in TABLES]}


def balances(response):
    return [int(one["Item"]["balance"]["N"]) if "Item" in one else 0 for one in response["Responses"]]


class Client:
    """Owns one account in each table, and repeats each transfer with its token until it is acknowledged.

    It therefore knows its balances exactly. After an error it uses the next of its `endpoints`.
    """

    def __init__(self, account, endpoints):
        self.account, self.endpoints = account, endpoints
        self.total = 0
        # The time of each acknowledgement.
        self.times = []

    def send(self, operation, body):
        deadline = time.monotonic() + PATIENCE_S
        while True:
            endpoints = self.endpoints
            try:
                return call(endpoints[0], operation, body, TIMEOUT_S)
            except (Failed, OSError) as error:
                if is_refusal(error) or time.monotonic() > deadline:
                    raise
                if not is_temporary(error) and self.endpoints is endpoints:
                    self.endpoints = [*endpoints[1:], endpoints[0]]
            time.sleep(random.uniform(0, PAUSE_S))

    def transfer(self, number):
        amount = random.randrange(1, 1_000_000)
        self.send("TransactWriteItems", transfer_request(self.account, amount, f"{self.account}-{number}"))
        self.total += amount
        self.times.append(time.monotonic())

    def check(self):
        found = balances(self.send("TransactGetItems", read_request(self.account)))
        assert found == [-self.total, self.total], f"{self.account} has {found} after moving {self.total}"

    def longest_gap_s(self, since):
        """The longest time without an acknowledgement."""
        times = [since, *(at for at in list(self.times) if at > since), time.monotonic()]
        return max(later - earlier for earlier, later in itertools.pairwise(times))


class Transfers:
    """Runs a client for each list of endpoints, and an auditor that reads accounts while they change.

    As a context manager, it fails the test if a request is refused or a balance is wrong.
    """

    def __init__(self, endpoints_of_clients):
        self.clients = [Client(f"account-{n}", urls) for n, urls in enumerate(endpoints_of_clients)]
        self.audits, self.faults, self.over = 0, [], threading.Event()
        tasks = [*(lambda client=client: self.run(client) for client in self.clients), self.audit]
        self.threads = [threading.Thread(target=self.watch, args=(task,), daemon=True) for task in tasks]

    def __enter__(self):
        for thread in self.threads:
            thread.start()
        return self

    def __exit__(self, error_type, *_):
        self.over.set()
        if error_type is None:
            for thread in self.threads:
                thread.join()
            self.check()
            for client in self.clients:
                client.check()

    def watch(self, task):
        try:
            task()
        except Exception as fault:
            self.faults.append(fault)

    def run(self, client):
        for number in itertools.count():
            if self.over.wait(random.uniform(0, 4 * PAUSE_S)):
                return
            client.transfer(number)
            # A check after every transfer would lengthen the gaps between them.
            if number % 10 == 9:
                client.check()

    def audit(self):
        while not self.over.wait(PAUSE_S):
            client = random.choice(self.clients)
            request = read_request(client.account)
            try:
                found = balances(call(client.endpoints[0], "TransactGetItems", request, TIMEOUT_S))
            except (Failed, OSError) as error:
                # A read that meets a transfer is cancelled.
                if is_refusal(error):
                    raise
                continue
            assert sum(found) == 0, f"a transactional read of {client.account} returns {found}"
            self.audits += 1

    def check(self):
        assert not self.faults, self.faults

    def go_on(self, count=3):
        """Waits until every client has made `count` more transfers, and an audit has succeeded."""
        audits = self.audits
        goals = {client: len(client.times) + count for client in self.clients}

        def has_progressed():
            self.check()
            return self.audits > audits and all(len(client.times) >= goal for client, goal in goals.items())

        until("transfers go on", has_progressed, PATIENCE_S)
