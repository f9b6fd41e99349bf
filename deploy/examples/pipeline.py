"""What the examples need in addition to the servers of local.py."""

import email.message
import http.server
import json
import subprocess
import threading
import urllib.error
import urllib.parse
import urllib.request
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Any, Literal, TypeVar

from local import BUCKET, Failed, Servers, ask, wait_for

from ports import free_port

# The bit that marks a directory in SeaweedFS's listings.
DIRECTORY_MODE = 1 << 31

T = TypeVar("T")
Record = dict[str, Any]
Headers = email.message.Message


def check_equal(what: str, found: Iterable[Any], expected: Iterable[Any]) -> None:
    """Fails unless both have the same items equally often, in any order, and there is at least one."""
    found, expected = sorted(found), sorted(expected)
    if not found or found != expected:
        extra, missing = [x for x in found if x not in expected], [x for x in expected if x not in found]
        raise Failed(f"{what}: {len(found)} instead of {len(expected)}; extra {extra[:5]}, missing {missing[:5]}")


def fetch(method: str, url: str, body: bytes | None, headers: dict[str, str]) -> tuple[int, bytes]:
    """The status and body of a response. The status is 0 if there is no response."""
    try:
        with urllib.request.urlopen(urllib.request.Request(url, body, headers, method=method), timeout=60) as answer:
            return answer.status, answer.read()
    except urllib.error.HTTPError as error:
        return error.code, error.read()
    except OSError:
        return 0, b""


class Pipeline(Servers):
    def __init__(self, ottla: Path, any_port: bool, directory: Path, stores: bool) -> None:
        super().__init__(ottla, any_port, directory, stores)
        self.port["sns"] = free_port()
        self.bootstrap = f"127.0.0.1:{self.port['broker']}"
        # The worker whose connectors `wait_for` watches.
        self.worker_url: str = self.connect
        self.environment |= {
            "SNS_URL": self.url("sns"),
            "SNS_TOPIC_ARN": "arn:aws:sns:us-east-1:123456789012:log-alerts",
            "FIREHOSE_KEY": "an-access-key-of-the-example",
        }

    def url(self, name: str) -> str:
        return f"http://127.0.0.1:{self.port[name]}"

    def create_topic(self, name: str, *options: str) -> None:
        self.run("topic", "create", name, *options, "--bootstrap-server", self.bootstrap)

    def stop(self, process: subprocess.Popen[bytes]) -> None:
        process.terminate()
        process.wait()
        self.processes.remove(process)

    def wait_for(self, what: str, condition: Callable[[], T | Literal[False] | None]) -> T:
        """Polls `condition` and returns its first true result. Fails as soon as a server or a connector does."""

        def checked() -> T | Literal[False] | None:
            for process in self.processes:
                self.check_running(process)
            status, answer = ask("GET", f"{self.worker_url}/connectors?expand=status")
            for name, connector in answer.items() if status == 200 else ():
                if any(task["state"] == "FAILED" for task in connector["status"]["tasks"]):
                    raise Failed(f"{name} has failed: {connector['status']}")
            return condition()

        result: T = wait_for(what, checked)
        return result

    def audit(self, arguments: list[str], expected_text: str) -> None:
        """Repeats an audit command until the sinks have written enough for it to succeed and print `expected_text`."""

        def output() -> str | None:
            done = self.run("audit", *arguments, "--endpoint", self.url("s3"), codes=(0, 1, 2, 3))
            return done.stdout if done.returncode == 0 and expected_text in done.stdout else None

        print("\n$ ottla audit", *arguments)
        print(self.wait_for(f"ottla audit {arguments[0]}", output), end="")

    def receive(self, accept: Callable[[Headers, bytes], bool]) -> None:
        """Serves ALERT_URL. `accept` is given each request, and decides between the statuses 200 and 401."""

        class Handler(http.server.BaseHTTPRequestHandler):
            def do_POST(self) -> None:
                body = self.rfile.read(int(self.headers["content-length"]))
                self.send_response(200 if accept(self.headers, body) else 401)
                self.send_header("content-length", "0")
                self.end_headers()

            def log_message(self, format: str, *arguments: Any) -> None:
                pass

        server = http.server.ThreadingHTTPServer(("127.0.0.1", self.port["alerts"]), Handler)
        threading.Thread(target=server.serve_forever, daemon=True).start()

    def documents(self, index: str, count: int) -> list[Record]:
        """Waits until an index has at least `count` documents, and returns all of them."""

        def found() -> list[Record] | None:
            self.search("POST", f"{index}/_refresh")
            status, answer = self.search("GET", f"{index}/_search?size=10000")
            hits = answer["hits"]["hits"] if status == 200 else []
            return [hit["_source"] for hit in hits] if len(hits) >= count else None

        return self.wait_for(f"{count} documents in {index}", found)

    def records(self, topic: str, count: int) -> list[Record]:
        """Waits until a topic has at least `count` committed records, and returns the values of all of them."""

        def found() -> list[Record] | None:
            options = ["-X", "isolation.level=read_committed", "-X", "fetch.wait.max.ms=100"]
            lines = self.kcat(topic, "-C", "-e", "-q", *options).splitlines()
            return [json.loads(line) for line in lines] if len(lines) >= count else None

        self.topic(topic)
        return self.wait_for(f"{count} records in {topic}", found)

    def read_bytes(self, key: str) -> bytes | None:
        """An object of the archive, read through SeaweedFS's file interface, which needs no signature."""
        path = urllib.parse.quote(key.removeprefix(f"s3://{BUCKET}/"))
        status, body = fetch("GET", f"{self.url('filer')}/buckets/{BUCKET}/{path}", None, {})
        return body if status == 200 else None

    def read_records(self, key: str) -> list[Record]:
        """The records of an object in JSON lines, once it exists."""
        return [json.loads(line) for line in self.wait_for(key, lambda: self.read_bytes(key)).splitlines()]

    def objects(self, directory: str) -> list[str]:
        """The keys of all objects below a directory of the archive."""
        url = f"{self.url('filer')}/buckets/{BUCKET}/{urllib.parse.quote(directory)}/"
        status, answer = fetch("GET", url, None, {"Accept": "application/json"})
        keys: list[str] = []
        for entry in (json.loads(answer)["Entries"] or []) if status == 200 else []:
            key = entry["FullPath"].removeprefix(f"/buckets/{BUCKET}/")
            keys += self.objects(key) if entry["Mode"] & DIRECTORY_MODE else [key]
        return keys
