"""Compares a worker's AWS identities and endpoints with boto3's, against a mock on loopback.

Usage: credentials.py OTTLA BROKER. The topic `events` needs a JSON record, and `glue` one in Glue's framing.
"""

import contextlib
import json
import os
import re
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable
from dataclasses import dataclass, field
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any
from urllib.parse import parse_qsl

import boto3
import botocore.loaders
import botocore.session
from botocore.exceptions import BotoCoreError, ClientError

REGION = "eu-west-1"
ARN = "arn:aws:iam::123456789012:role/"
CALLS = {"s3": "list_buckets", "sns": "list_topics", "glue": "list_schemas"}
LOADER = botocore.loaders.create_loader()


def keys(name: str) -> str:
    return f"aws_access_key_id={name}\naws_secret_access_key=hidden-secret\n"


def role(name: str, source: str) -> str:
    return f"role_arn={ARN}{name}\nrole_session_name=session\n{source}\n"


@dataclass
class Case:
    """`{url}` is the mock and `{home}` the home directory. Container credentials are always available."""

    name: str
    config: str = ""
    credentials: str = ""
    env: dict[str, str] = field(default_factory=dict)
    # What the worker reports, if boto3 fails too.
    error: str = ""


PROCESS = 'credential_process=/bin/cat "{home}/a session"\n'
TOKEN = "web_identity_token_file={home}/token"
ENV_KEYS = {"AWS_ACCESS_KEY_ID": "ENV", "AWS_SECRET_ACCESS_KEY": "hidden-secret"}
WEB = {"AWS_WEB_IDENTITY_TOKEN_FILE": "{home}/token", "AWS_ROLE_ARN": ARN + "web", "AWS_ROLE_SESSION_NAME": "pod"}
INSTANCE = {"AWS_EC2_METADATA_DISABLED": "false"}
SERVICES = "endpoint_url={url}/profile\nservices=own\n[services own]\n" + "".join(
    f"{service} =\n  endpoint_url = {{url}}/own-{service}\n" for service in ["s3", "sns", "sts"]
)
FROM_CONTAINER = role("a", "credential_source=EcsContainer")
# `config` continues the section [default].
CASES = [
    Case("variables before a role", FROM_CONTAINER, env=ENV_KEYS),
    Case("keys in the config file", keys("CONFIG") + "aws_session_token=hidden-token\n"),
    Case("credentials file first", keys("CONFIG") + "aws_session_token=x\n" + PROCESS, "[default]\n" + keys("FILE")),
    Case("process before the config file's keys", keys("CONFIG") + PROCESS),
    Case("process without expiry", "credential_process=/bin/cat\n  {home}/static\n"),
    Case("container beside other profiles", credentials="[other]\n" + keys("OTHER")),
    Case(
        "named profile in loose syntax",
        f'[profile "my team"]\n  # a comment\n  region: {REGION}\n',
        "[my team]\n  aws_access_key_id: TEAM\n  aws_secret_access_key = hidden-secret\n",
        {"AWS_PROFILE": "my team"},
    ),
    Case(
        "chain of roles",
        role("a", "source_profile=b\nexternal_id=x7\nduration_seconds=900")
        + "[profile b]\n"
        + role("b", "source_profile=c"),
        "[c]\n" + keys("FILE"),
    ),
    Case("a directory for a file", env={"AWS_SHARED_CREDENTIALS_FILE": "{home}"}),
    Case("continuation line", credentials="[default]\n" + keys("FILE") + "[b]\ncredential_process=/bin/cat\n  /x\n"),
    Case("its own source", role("a", "source_profile=default"), "[default]\n" + keys("FILE")),
    Case("role from a process", role("a", "source_profile=b") + "[profile b]\n" + PROCESS),
    Case("role from a web identity", role("a", "source_profile=b") + "[profile b]\n" + role("b", TOKEN)),
    Case("role before web identity", FROM_CONTAINER, env=WEB),
    Case("role from the instance", role("a", "credential_source=Ec2InstanceMetadata"), env=INSTANCE),
    Case("web identity before keys", credentials="[default]\n" + keys("FILE"), env=WEB),
    Case("web identity in a profile, with FIPS", role("a", TOKEN) + "use_fips_endpoint=true\n"),
    Case(
        "endpoints of a profile",
        FROM_CONTAINER + SERVICES,
        env={"AWS_ENDPOINT_URL": "", "AWS_ENDPOINT_URL_SNS": "{url}/sns"},
    ),
    Case(
        "missing profile", env={"AWS_PROFILE": "gone", "AWS_DEFAULT_REGION": REGION}, error="profile gone is in neither"
    ),
    Case(
        "loop",
        role("a", "source_profile=b") + "[profile b]\n" + role("b", "source_profile=default"),
        error="forms a loop",
    ),
    Case("no source", role("a", ""), error="needs either source_profile or credential_source"),
    Case("empty source", role("a", "credential_source=Environment"), error="AWS_ACCESS_KEY_ID is not set"),
    Case(
        "disabled instance", role("a", "credential_source=Ec2InstanceMetadata"), error="AWS_EC2_METADATA_DISABLED=false"
    ),
    Case("failing process", "credential_process=/bin/false\n", error="credential_process of profile default"),
    Case("half a key", "aws_access_key_id=HALF\n", error="needs both"),
    Case("malformed file", "hidden-secret\n", error=".aws/config"),
]


def session(key_id: str) -> dict[str, object]:
    fields = {"AccessKeyId": key_id, "SecretAccessKey": "hidden-secret", "Expiration": "2099-01-01T00:00:00Z"}
    return {**fields, "Token": "hidden-token", "SessionToken": "hidden-token", "Version": 1, "Code": "Success"}


class Mock(ThreadingHTTPServer):
    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), Handler)
        self.url = f"http://127.0.0.1:{self.server_port}"
        # By service: the endpoint's path, key id, region and session token.
        self.signed: dict[str, tuple[str, ...]] = {}
        threading.Thread(target=self.serve_forever, daemon=True).start()


class Handler(BaseHTTPRequestHandler):
    server: Mock

    def answer(self, body: bytes) -> tuple[int, str]:
        endpoint = self.path.split("/")[1]
        if endpoint == "container":
            return 200, json.dumps(session("CONTAINER"))
        if endpoint == "latest":
            return 200, json.dumps(session("INSTANCE")) if self.path.endswith("/name") else "name"
        scope = re.search(r"Credential=(.*?)/\d+/(.*?)/(.*?)/", self.headers.get("Authorization", ""))
        key_id, region, service = scope.groups() if scope else ("", "", "sts")
        if service != "sts":
            self.server.signed[service] = (endpoint, key_id, region, self.headers.get("X-Amz-Security-Token", ""))
            return 403, "<Response><Error><Code>AccessDenied</Code></Error></Response>"
        # The issued key id records the whole request.
        form = {"DurationSeconds": "3600"} | dict(parse_qsl(body.decode()))
        issued = re.sub(r"\W+", "_", str([endpoint, key_id, region, sorted(form.items())]))
        xml = "".join(f"<{name}>{value}</{name}>" for name, value in session(issued).items())
        for name in ["Credentials", form["Action"] + "Result", form["Action"] + "Response"]:
            xml = f"<{name}>{xml}</{name}>"
        return 200, xml

    def respond(self) -> None:
        status, body = self.answer(self.rfile.read(int(self.headers.get("Content-Length", 0))))
        with contextlib.suppress(ConnectionError):
            self.send_response_only(status)
            self.send_header("Content-Length", str(len(body)))
            self.end_headers()
            self.wfile.write(body.encode())

    do_GET = do_HEAD = do_POST = do_PUT = respond


def prepare(case: Case, home: Path, url: str) -> None:
    """Writes the case's files and makes its variables the whole environment."""
    (home / ".aws").mkdir()
    (home / ".aws/config").write_text(f"[default]\nregion={REGION}\n" + case.config.format(home=home, url=url))
    (home / ".aws/credentials").write_text(case.credentials)
    (home / "token").write_text("hidden-identity")
    (home / "a session").write_text(json.dumps(session("PROCESS")))
    (home / "static").write_text(
        json.dumps({"Version": 1, "AccessKeyId": "STATIC", "SecretAccessKey": "hidden-secret"})
    )
    env = {
        "HOME": "{home}",
        "PATH": os.defpath,
        "BOTO_CONFIG": os.devnull,
        "SSL_CERT_FILE": os.devnull,
        "RUST_LOG": "info,aws=trace",
        "AWS_ENDPOINT_URL": "{url}/all",
        "AWS_CONTAINER_CREDENTIALS_FULL_URI": "{url}/container",
        "AWS_EC2_METADATA_SERVICE_ENDPOINT": "{url}",
        "AWS_EC2_METADATA_DISABLED": "true",
    } | case.env
    os.environ.clear()
    os.environ.update({name: value.format(home=home, url=url) for name, value in env.items() if value})


def require_loopback(request: Any, **_: object) -> None:
    assert request.url.startswith("http://127.0.0.1:"), request.url


def run_boto3() -> None:
    core = botocore.session.Session()
    core.register_component("data_loader", LOADER)
    core.register("before-send", require_loopback)
    for service, call in CALLS.items():
        with contextlib.suppress(ClientError, BotoCoreError):
            getattr(boto3.Session(botocore_session=core).client(service), call)()


def run_worker(home: Path, url: str, is_done: Callable[[str], bool]) -> str:
    """Runs a connector for each service until `is_done` accepts the log, and returns the log."""
    ottla, broker = sys.argv[1:]
    command = f"/bin/touch {home}/ran"
    with (home / ".aws/config").open("a") as config:
        config.write(f"[profile unused]\ncredential_process={command}\n")
    common = (
        f"topics=events\ncredential_process={command}\naws.profile=unused\ns3.credentials.provider.profile=unused\n"
    )
    connectors = {
        "s3": f"S3Sink\ns3.bucket.name=archive\ns3.region={REGION}\nflush.size=1\nformat.class=JsonFormat",
        "sns": f"SnsSink\nsns.topic.arn=arn:aws:sns:{REGION}:123456789012:alerts",
        "es": f"OpensearchSinkConnector\nconnection.url={url}/es\naws.region={REGION}\n"
        "key.ignore=true\nschema.ignore=true",
        "glue": f"WebhookSink\nhttp.url={url}/hook\nhttp.authorization.type=none\ntopics=glue\n"
        "value.converter=AWSKafkaAvroConverter",
    }
    files = {
        "worker": f"bootstrap.servers={broker}\nlisteners=http://127.0.0.1:0\nottla.connect.allowed.hosts=127.0.0.1\n"
        "key.converter=StringConverter\nvalue.converter=JsonConverter\nvalue.converter.schemas.enable=false\n"
        f"offset.storage.file.filename={home}/offsets\nottla.connect.spool.dir={home}/spool\n"
    } | {name: f"name={name}-{home.name}\n{common}connector.class={text}\n" for name, text in connectors.items()}
    for name, text in files.items():
        (home / name).write_text(text)
    log, deadline = home / "log", time.monotonic() + 60
    with log.open("w") as output:
        worker = subprocess.Popen([ottla, "connect-standalone", *files], cwd=home, stdout=output, stderr=output)
    try:
        while worker.poll() is None and not is_done(log.read_text()) and time.monotonic() < deadline:
            time.sleep(0.02)
    finally:
        worker.kill()
        worker.wait()
    assert not (home / "ran").exists(), "a connector's keys ran a command"
    return log.read_text()


def check(case: Case, home: Path) -> None:
    mock = Mock()
    prepare(case, home, mock.url)
    run_boto3()
    expected, mock.signed = mock.signed, {}
    assert set(expected) == set(() if case.error else CALLS), f"boto3 signed {expected}"
    if expected:
        expected["es"] = ("es", *expected["s3"][1:])
    log = run_worker(home, mock.url, lambda log: len(mock.signed) == 4 or bool(case.error and case.error in log))
    assert mock.signed == expected, f"boto3: {expected}\nworker: {mock.signed}\n{log}"
    assert case.error in log, log
    assert "hidden-" not in log, log


def main() -> None:
    for case in CASES:
        print(case.name, flush=True)
        with tempfile.TemporaryDirectory() as home:
            check(case, Path(home))


if __name__ == "__main__":
    main()
