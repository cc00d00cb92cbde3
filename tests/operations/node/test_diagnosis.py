"""The runbook for slow requests finds a slow disk and a hot key, and traces span three processes."""

import contextlib
import http.client
import http.server
import json
import threading
import time

import pytest

from support import console
from support.meridian import Failed, create_table, insist, put, until
from support.servers import TABLE, founded


@pytest.mark.ci
def test_top_identifies_a_slow_disk_and_a_hot_key(program, folder):
    with console.playground(program, folder, regions=1, nodes=1) as cluster:
        endpoint, visitor = cluster.endpoint(), console.Visitor(cluster.url)
        create_table(endpoint, "orders")
        create_table(endpoint, "private")
        enable = {"TableName": "orders", "ContributorInsightsAction": "ENABLE"}
        insist(endpoint, "UpdateContributorInsights", enable)
        for number in range(60):
            put(endpoint, "orders", "bestseller" if number % 3 == 0 else str(number), ask=insist)
            put(endpoint, "private", "secret", ask=insist)
        top = cluster.admin("top")
        assert {(row["table"], row["access"]) for row in top["tables"]} == {
            ("orders", "write"),
            ("private", "write"),
        }
        assert all(0 < row["p50_ms"] <= row["p99_ms"] for row in top["tables"])
        assert top["hot_keys"][0]["key"] == {"id": {"S": "bestseller"}}
        assert "secret" not in json.dumps(top)
        until(
            "the console shows the key",
            lambda: "bestseller" in visitor.get("/requests/keys", table="orders").text,
        )

        limit = {"TableName": "orders", "OnDemandThroughput": {"MaxWriteRequestUnits": 1}}
        insist(endpoint, "UpdateTable", limit)

        def is_throttled():
            with contextlib.suppress(Failed):
                for _ in range(20):
                    put(endpoint, "orders", "throttled", size=100_000)
            return any(row["throttled"] for row in cluster.admin("top", "--table", "orders")["hot_keys"])

        until("a key is throttled", is_throttled)

        cluster.admin("fault", "start", "slow-disk", "--delay", "250ms", "--node", 1, "--for", "5m")

        def blames_the_disk():
            put(endpoint, "private", str(time.monotonic()), ask=insist)
            slow = cluster.admin("top", "--table", "private")["slow_requests"]
            return next((one for one in slow if one["disk_ms"] > max(200, one["total_ms"] / 2)), None)

        slow = until("a slow request is attributed to the disk", blames_the_disk)
        assert (slow["operation"], slow["served_by"]) == ("PutItem", 1) and slow["partition"]
        cluster.admin("fault", "stop")
        assert slow["request_id"] in visitor.get("/requests").body


class Receiver(http.server.ThreadingHTTPServer):
    """Decodes exports with the official definitions, and keeps each span with its process."""

    def __init__(self):
        from opentelemetry.proto.collector.trace.v1.trace_service_pb2 import ExportTraceServiceRequest

        spans = self.spans = []

        class Handler(http.server.BaseHTTPRequestHandler):
            def do_POST(self):
                assert (self.path, self.headers["Content-Type"]) == ("/v1/traces", "application/x-protobuf")
                body = self.rfile.read(int(self.headers["Content-Length"]))
                for process in ExportTraceServiceRequest.FromString(body).resource_spans:
                    name = str(process.resource.attributes)
                    spans.extend((name, span) for scope in process.scope_spans for span in scope.spans)
                self.send_response(200)
                self.send_header("Content-Length", "0")
                self.end_headers()

            def log_message(self, *_):
                pass

        super().__init__(("127.0.0.1", 0), Handler)
        threading.Thread(target=self.serve_forever, daemon=True).start()


def traced_put(endpoint, trace, flags):
    with contextlib.closing(http.client.HTTPConnection(endpoint.removeprefix("http://"), timeout=30)) as link:
        headers = {
            "X-Amz-Target": "DynamoDB_20120810.PutItem",
            "traceparent": f"00-{trace:032x}-{7:016x}-{flags}",
        }
        link.request(
            "POST", "/", json.dumps({"TableName": TABLE, "Item": {"id": {"S": f"secret-{trace}"}}}), headers
        )
        link.getresponse().read()


@pytest.mark.soak
@pytest.mark.requires(modules=["opentelemetry"])
def test_a_trace_continues_through_router_node_and_leader(program, folder):
    with Receiver() as receiver, contextlib.ExitStack() as held:
        settings = f'trace_endpoint = "http://127.0.0.1:{receiver.server_port}"\ntrace_sample_one_in = 0'
        _, router, _ = founded(program, folder, held, settings=settings)
        traced_put(router, 1, "00")
        traces = iter(range(2, 10_000))

        def complete_trace():
            traced_put(router, next(traces), "01")
            by_trace = {}
            for process, span in list(receiver.spans):
                by_trace.setdefault(span.trace_id, []).append((process, span))
            return next((one for one in by_trace.values() if len(dict(one)) == len(one) == 3), None)

        children = {span.parent_span_id: span for _, span in until("three processes report", complete_trace)}
        parent, names = (7).to_bytes(8, "big"), []
        while span := children.get(parent):
            assert span.start_time_unix_nano < span.end_time_unix_nano
            parent, names = span.span_id, [*names, span.name]
        assert names == ["DynamoDB.PutItem", "DynamoDB.PutItem", "replica"]
        assert all(int.from_bytes(span.trace_id, "big") in range(2, 10_000) for _, span in receiver.spans)
        assert "secret" not in str(receiver.spans)
