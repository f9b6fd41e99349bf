"""A destination for all sinks that can be down, hang or deny requests."""

import http.server
import json
import threading
from typing import Any

from ports import free_port

HANG = 0
JSON = {"value.converter": "JsonConverter", "value.converter.schemas.enable": "false"}
CLASSES = ("Webhook", "OpenSearch", "S3", "Sns")


class Handler(http.server.BaseHTTPRequestHandler):
    server: Destination

    def respond(self) -> None:
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        if self.server.status == HANG:
            self.server.repaired.wait()
        status, answer = self.server.status, "{}"
        if status != 200:
            answer = body.decode()
        elif self.command == "HEAD":
            status = 404
        elif "_bulk" in self.path:
            answer = json.dumps({"errors": False, "items": [{"index": {"status": 201}}]})
        elif body.startswith(b"Action=Publish"):
            answer = "<MessageId>1</MessageId>"
        elif "webhook-id" in self.headers:
            self.server.ids.append(self.headers["webhook-id"])
        self.send_response(status)
        self.send_header("ETag", '"1"')
        self.send_header("Content-Length", str(len(answer)))
        self.end_headers()
        self.wfile.write(answer.encode())

    do_GET = do_HEAD = do_PUT = do_POST = respond

    def log_message(self, format: str, *args: Any) -> None:
        pass


class Destination(http.server.ThreadingHTTPServer):
    """Responds with `status`, and echoes the request with an error. With `None` it refuses connections."""

    def __init__(self, status: int | None = 200) -> None:
        super().__init__(("127.0.0.1", free_port()), Handler, bind_and_activate=False)
        self.server_bind()
        self.url = f"http://127.0.0.1:{self.server_port}"
        self.status = status or HANG
        self.ids: list[str] = []
        self.repaired = threading.Event()
        self.thread = threading.Thread(target=self.serve_forever, args=(0.05,), daemon=True)
        if status is not None:
            self.listen()

    def listen(self) -> None:
        self.server_activate()
        self.thread.start()

    def repair(self) -> None:
        self.status = 200
        self.repaired.set()
        if not self.thread.is_alive():
            self.listen()

    def server_close(self) -> None:
        self.repaired.set()
        if self.thread.is_alive():
            self.shutdown()
        super().server_close()

    def sink(self, kind: str = "Webhook") -> dict[str, str]:
        """The keys of a sink that writes here."""
        aws = {"aws.access.key.id": "test-id", "aws.secret.access.key": "test-secret"}
        return {"connector.class": f"io.ottla.connect.{kind}SinkConnector"} | {
            "Webhook": {"http.url": self.url, "http.authorization.type": "none"},
            "OpenSearch": {"connection.url": self.url, "schema.ignore": "true", "key.ignore": "true"} | JSON,
            "S3": {"store.url": self.url, "s3.bucket.name": "archive", "s3.region": "us-east-1", "flush.size": "1"}
            | {"format.class": "JsonFormat"}
            | aws,
            "Sns": {"sns.endpoint": self.url, "sns.topic.arn": "arn:aws:sns:us-east-1:123456789012:alerts"} | aws,
        }[kind]
