"""One HTTP server that stands in for S3, a webhook, Splunk and SNS. It keeps what it gets, by connector."""

import collections
import hashlib
import http.server
import threading
import urllib.parse
from typing import Any


class Receivers(http.server.ThreadingHTTPServer):
    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), Handler)
        self.url = f"http://127.0.0.1:{self.server_port}"
        # The path of the request and the object or message.
        self.received: dict[str, list[tuple[str, bytes]]] = collections.defaultdict(list)
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def take(self, connector: str) -> list[tuple[str, bytes]]:
        waiting = self.received[connector]
        return [waiting.pop(0) for _ in range(len(waiting))]

    def handle_error(self, request: Any, client_address: Any) -> None:
        """A connector that stops resets its connections."""


class Handler(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True
    server: Receivers

    def log_message(self, format: str, *args: Any) -> None:
        pass

    def body(self) -> bytes:
        return self.rfile.read(int(self.headers.get("Content-Length", 0)))

    def respond(self, status: int, text: str, tag: str = "") -> None:
        self.send_response(status)
        self.send_header("Content-Length", str(len(text)))
        self.send_header("ETag", f'"{tag}"')
        self.end_headers()
        if self.command != "HEAD":
            self.wfile.write(text.encode())

    def do_GET(self) -> None:
        if "list-type" in self.path:
            self.respond(200, "<ListBucketResult></ListBucketResult>")
        else:
            self.respond(404, "<Error><Code>NoSuchKey</Code></Error>")

    def do_HEAD(self) -> None:
        self.do_GET()

    def do_PUT(self) -> None:
        """/BUCKET/CONNECTOR/TOPIC/DIRECTORY/FILE"""
        body, path = self.body(), urllib.parse.unquote(self.path)
        self.server.received[path.split("/")[2]].append((path, body))
        self.respond(200, "", hashlib.md5(body).hexdigest())

    def do_POST(self) -> None:
        body, connector = self.body(), self.path.split("/")[1]
        if connector:
            self.server.received[connector] += [(self.path, line) for line in body.splitlines()]
            self.respond(200, '{"text":"Success","code":0}')
            return
        form = dict(urllib.parse.parse_qsl(body.decode()))
        messages = [(key, value.encode()) for key, value in form.items() if key.split(".")[-1] == "Message"]
        self.server.received[form["TopicArn"].split(":")[-1]] += messages
        ids = [value for key, value in form.items() if key.endswith(".Id")]
        members = "".join(f"<member><Id>{each}</Id><MessageId>m</MessageId></member>" for each in ids)
        self.respond(200, f"<Result><Failed></Failed><Successful>{members}</Successful></Result>")
