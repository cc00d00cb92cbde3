"""A destination and `migrate` use the environment's proxy, role and endpoints. All are on loopback."""

import base64
import contextlib
import http.server
import json
import os
import select
import socket
import ssl
import subprocess
import threading

import pytest

from support.meridian import create_table, insist, until
from support.migration import Migrate, Proxy, dev, error, result

ARN = "arn:aws:kinesis:eu-west-1:123456789012:stream/changes"
# Nothing listens at this address, so only the proxy can reach the endpoint.
HIDDEN = "127.0.0.2"
PASSWORD = "Basic " + base64.b64encode(b"user:p@ss").decode()
ASSUMED_ROLE = b"""<AssumeRoleWithWebIdentityResponse xmlns="https://sts.amazonaws.com/doc/2011-06-15/">
  <AssumeRoleWithWebIdentityResult>
    <Credentials>
      <AccessKeyId>ROLE</AccessKeyId>
      <SecretAccessKey>s</SecretAccessKey>
      <SessionToken>t</SessionToken>
      <Expiration>2100-01-01T00:00:00Z</Expiration>
    </Credentials>
  </AssumeRoleWithWebIdentityResult>
</AssumeRoleWithWebIdentityResponse>"""


class Requests(http.server.BaseHTTPRequestHandler):
    """A container's agent, a proxy, STS or Kinesis."""

    protocol_version = "HTTP/1.1"

    def log_message(self, *_):
        pass

    def respond(self, value, status=200):
        body = value if isinstance(value, bytes) else json.dumps(value).encode()
        self.send_response(status)
        self.send_header("content-length", len(body))
        self.end_headers()
        self.wfile.write(body)

    def do_GET(self):
        self.respond({"AccessKeyId": "ROLE", "SecretAccessKey": "s", "Token": "t"})

    def do_CONNECT(self):
        self.server.seen.append((self.path, self.headers["proxy-authorization"]))
        self.close_connection = True
        with socket.create_connection(("127.0.0.1", int(self.path.split(":")[1]))) as upstream:
            self.wfile.write(b"HTTP/1.1 200 OK\r\n\r\n")
            other = {upstream: self.connection, self.connection: upstream}
            with contextlib.suppress(OSError):
                while data := (ready := select.select(list(other), [], [])[0][0]).recv(65536):
                    other[ready].sendall(data)

    def do_POST(self):
        body = self.rfile.read(int(self.headers["content-length"]))
        if body.startswith(b"Action="):
            self.respond(ASSUMED_ROLE)
            return
        self.server.seen.append((self.headers, json.loads(body)))
        if len(self.server.seen) == 1:
            self.respond({"__type": "ExpiredTokenException"}, 400)
            return
        stream = {"StreamARN": ARN, "StreamStatus": "ACTIVE"}
        self.respond({"StreamDescription": stream, "Records": [{"SequenceNumber": "1"}]})


def serve(held, context=None):
    server = http.server.ThreadingHTTPServer(("127.0.0.1", 0), Requests)
    server.seen, server.handle_error = [], lambda *_: None
    if context:
        server.socket = context.wrap_socket(server.socket, server_side=True)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    held.callback(server.shutdown)
    return server


@pytest.mark.ci
def test_proxy_role_and_endpoints(program, folder, held, monkeypatch):
    certs = folder / "certs"
    for words in ["ca", "test"], ["node", "1", "--host", HIDDEN]:
        subprocess.run([program, "cert", *words, "--dir", certs], check=True, capture_output=True)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(certs / "node-1.crt", certs / "node-1.key")
    kinesis, proxy = serve(held, context), serve(held)
    agent = f"http://127.0.0.1:{proxy.server_port}"
    for name in [it for it in os.environ if "AWS_" in it or it.lower().endswith("_proxy")]:
        monkeypatch.delenv(name)
    for name, value in {
        "AWS_CONFIG_FILE": folder / "none",
        "AWS_SHARED_CREDENTIALS_FILE": folder / "none",
        "AWS_EC2_METADATA_DISABLED": "true",
        "AWS_CONTAINER_CREDENTIALS_FULL_URI": agent,
        "AWS_ENDPOINT_URL": f"https://{HIDDEN}:{kinesis.server_port}",
        "HTTPS_PROXY": f"http://user:p%40ss@127.0.0.1:{proxy.server_port}",
        "SSL_CERT_FILE": certs / "ca.crt",
    }.items():
        monkeypatch.setenv(name, str(value))
    words = "--kinesis", "aws:eu-west-1", "--kinesis-double-base64"
    endpoint, _ = held.enter_context(dev(program, folder / "data", *words))
    create_table(endpoint, "orders")
    table = {"TableName": "orders"}
    insist(endpoint, "EnableKinesisStreamingDestination", table | {"StreamArn": ARN})
    until(
        "it is active, although its first key has expired",
        lambda: "ACTIVE" in str(insist(endpoint, "DescribeKinesisStreamingDestination", table)),
    )
    item = {"id": {"S": "k"}, "b": {"B": "EgIIew=="}}
    insist(endpoint, "PutItem", table | {"Item": item})
    headers, request = until("it arrives", lambda: [it for it in kinesis.seen if "Records" in it[1]])[0]
    record = json.loads(base64.b64decode(request["Records"][0]["Data"]))
    assert record["dynamodb"]["NewImage"]["b"] == {"B": "RWdJSWV3PT0="}
    assert "=ROLE/" in headers["authorization"] and "/eu-west-1/kinesis/" in headers["authorization"]
    assert "proxy-authorization" not in headers
    assert set(proxy.seen) == {(f"{HIDDEN}:{kinesis.server_port}", PASSWORD)}

    forwarder = Proxy(endpoint, held, fault_rate=0)
    forwarder.intercept = lambda _operation, _request, key: (
        key != "ROLE" and error("UnrecognizedClientException")
    )
    create_table(endpoint, "copy")
    insist(endpoint, "PutItem", {"TableName": "copy", "Item": item})
    migrate = Migrate(program, folder, f"http://{HIDDEN}:1", endpoint, "orders=copy")
    migrate.environment.update(HTTP_PROXY=forwarder.url, AWS_CONTAINER_CREDENTIALS_FULL_URI=agent)
    assert result(migrate.verify())["items"] == 1

    # STS is verified like the source, not with the authority of the target's cluster.
    other = folder / "other"
    subprocess.run([program, "cert", "ca", "other", "--dir", other], check=True, capture_output=True)
    (folder / "token").write_text("token")
    authorities = "--from-ca", certs / "ca.crt", "--ca", other / "ca.crt"
    migrate = Migrate(program, folder, "aws:eu-west-1", endpoint, "orders=copy", *authorities)
    migrate.environment.update(
        AWS_ENDPOINT_URL=forwarder.url,
        AWS_ENDPOINT_URL_STS=f"https://{HIDDEN}:{kinesis.server_port}",
        AWS_WEB_IDENTITY_TOKEN_FILE=str(folder / "token"),
        AWS_ROLE_ARN="role",
    )
    assert result(migrate.verify())["items"] == 1
