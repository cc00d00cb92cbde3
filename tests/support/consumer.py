"""A server that accepts the records of triggers and Kinesis destinations."""

import http.server
import json
import threading

ARN = "arn:aws:kinesis:us-east-1:123456789012:stream/orders"


class Consumer(http.server.BaseHTTPRequestHandler):
    """The handler of a trigger at /hook, and Kinesis at every other path."""

    def log_message(self, *_):
        pass

    def do_POST(self):
        request = json.loads(self.rfile.read(int(self.headers["content-length"])))
        operation = self.headers.get("x-amz-target", "hook").split(".")[-1]
        kept = [self.server.keep(record) for record in request.get("Records", [])]
        self.server.calls.setdefault(operation, []).extend(kept)
        response = {
            "StreamDescription": {"StreamARN": ARN, "StreamStatus": "ACTIVE"},
            "Records": [{"SequenceNumber": "1"} for _ in request.get("Records", [])],
        }
        body = json.dumps(response).encode()
        self.send_response(200)
        self.send_header("content-length", len(body))
        self.end_headers()
        self.wfile.write(body)


def consumer(held, keep=lambda record: record):
    """Returns the received records by operation (`hook` for a trigger), and the settings of the nodes.

    `keep` reduces a record to what the test needs of it.
    """
    server = http.server.ThreadingHTTPServer(("127.0.0.1", 0), Consumer)
    server.calls, url = {}, f"http://127.0.0.1:{server.server_port}"
    server.keep = keep
    # A node that stops abandons its calls.
    server.handle_error = lambda *_: None
    threading.Thread(target=server.serve_forever, daemon=True).start()
    held.callback(server.shutdown)
    settings = f"""destinations.hook.url = "{url}/hook"
destinations.kinesis = {{ kind = "kinesis", url = "{url}", region = "us-east-1", streams = ["{ARN}"] }}
"""
    return server.calls, settings
