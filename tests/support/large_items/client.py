"""A client that backs off when it is asked to, and reports every other error."""

import contextlib
import itertools
import random
import time
from collections.abc import Iterator

from support.meridian import Failed, call

# How long a request, or a change in the background, may take on a busy machine.
PATIENCE_S = 120
BACKOFF_S_MAX = 2
SERVER_ERRORS_PER_REQUEST_MAX = 5
# These also match the codes among the reasons of a cancelled transaction.
TEMPORARY = ("Throttling", "ProvisionedThroughputExceeded", "TransactionConflict", "TransactionInProgress")


def back_off(attempt: int) -> None:
    time.sleep(random.uniform(0.5, 1) * min(BACKOFF_S_MAX, 0.05 * 2 ** min(attempt, 10)))


def await_no_difference(what: str, differences, seconds: float = PATIENCE_S) -> None:
    """Polls slowly, because each comparison reads a whole table. With 0 seconds, it compares once."""
    deadline = time.monotonic() + seconds
    while found := differences():
        assert time.monotonic() < deadline, f"{what}: {len(found)} items differ, such as {found[:2]}"
        time.sleep(1)


class Client:
    """Retries throttles and conflicts. A server error or a lost connection is added to `faults`.

    Such a request is repeated too, so that the ledger stays exact and the test can go on. Every request must
    therefore be idempotent.
    """

    def __init__(self):
        self.faults: list[str] = []
        self.backoffs: list[str] = []
        self.expects_errors = False

    @contextlib.contextmanager
    def expecting_errors(self) -> Iterator[None]:
        """For a deliberate outage. Requests must still succeed in the end."""
        self.expects_errors = True
        try:
            yield
        finally:
            self.expects_errors = False

    def ask(self, endpoint: str, operation: str, body: dict, patience_s=PATIENCE_S, service="DynamoDB"):
        deadline, errors = time.monotonic() + patience_s, 0
        what = f"{operation} {body.get('TableName', '')}".strip()
        for attempt in itertools.count():
            was_expecting_errors = self.expects_errors
            try:
                return call(endpoint, operation, body, patience_s, service)
            except (Failed, OSError) as error:
                if isinstance(error, Failed) and error.status < 500:
                    if not any(name in error.body for name in TEMPORARY):
                        raise
                    self.backoffs.append(what)
                elif not was_expecting_errors and not self.expects_errors:
                    self.faults.append(f"{what} at {endpoint}: {error!s:.300}")
                    errors += 1
                if errors == SERVER_ERRORS_PER_REQUEST_MAX or time.monotonic() > deadline:
                    raise
            back_off(attempt)

    def batch(self, endpoint: str, operation: str, requests: dict) -> Iterator[dict]:
        """Yields the responses of a batch operation until nothing is unprocessed."""
        deadline, stalls = time.monotonic() + PATIENCE_S, 0
        while requests:
            assert time.monotonic() < deadline, f"{operation} has left items unprocessed for {PATIENCE_S} s"
            response = self.ask(endpoint, operation, {"RequestItems": requests})
            yield response
            rest = response.get("UnprocessedKeys") or response.get("UnprocessedItems")
            if rest:
                stalls = stalls + 1 if rest == requests else 0
                back_off(stalls)
            requests = rest
