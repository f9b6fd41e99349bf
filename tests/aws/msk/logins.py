"""Logs in with IAM at the stand-in of listener.py, with dummy keys and a mock of STS on loopback.

Usage: logins.py OTTLA BROKER (commands | workers REST_PORT | link PORT | java JARS). The topic `events` needs a record.
"""

import json
import os
import re
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from urllib.parse import parse_qsl

from listener import HOST, REGION, SECRET, SESSION_TOKEN, Listener, fields

OTTLA, BROKER, SCENARIO = sys.argv[1:4]
PACKAGE = "software.amazon.msk.auth.iam"
MODULES = {
    "AWS_MSK_IAM": f"{PACKAGE}.IAMLoginModule",
    "OAUTHBEARER": "org.apache.kafka.common.security.oauthbearer.OAuthBearerLoginModule",
}
HANDLERS = {
    "AWS_MSK_IAM": f"sasl.client.callback.handler.class = {PACKAGE}.IAMClientCallbackHandler\n",
    "OAUTHBEARER": "".join(
        f"sasl.{key}.callback.handler.class={PACKAGE}.IAMOAuthBearerLoginCallbackHandler\n"
        for key in ["login", "client"]
    ),
}
ROLE = 'awsRoleArn="arn:aws:iam::111122223333:role/'
PROFILES = f"""[profile shop]
aws_access_key_id=PERMANENT
aws_secret_access_key={SECRET}
[profile chained]
role_arn=arn:aws:iam::111122223333:role/chained
role_session_name=own
source_profile=shop
[profile wrong]
aws_access_key_id=PERMANENT
aws_secret_access_key=hidden-mistake
[profile empty]
region={REGION}
"""
# JAAS options, and the key that must sign. STS's keys spell out the caller, region, role, session and external id.
IDENTITIES = {
    "": "ENV",
    'awsProfileName="shop" awsDebugCreds=true': "PERMANENT",
    'awsProfileName="chained"': f"PERMANENT.{REGION}.chained.own.",
    f'{ROLE}a"': f"ENV.{REGION}.a.aws-msk-iam-auth.",
    f'{ROLE}a" awsRoleSessionName="s" awsRoleExternalId="x" awsStsRegion="us-west-2"': "ENV.us-west-2.a.s.x",
    f'{ROLE}a" awsRoleAccessKeyId="OWN" awsRoleSecretAccessKey="{SECRET}"': f"OWN.{REGION}.a.aws-msk-iam-auth.",
    f'{ROLE}flaky" awsMaxRetries="5"': f"ENV.{REGION}.flaky.aws-msk-iam-auth.",
}
FAILURES = {
    'awsProfileName="wrong"': "authentication as wrong failed: Access denied",
    'awsProfileName="missing"': "profile missing is in neither",
    'awsProfileName="empty"': "profile empty has no credentials",
    f'{ROLE}forbidden"': "AccessDenied",
}
DELIVERED: list[str] = []
ASSUMED: list[str] = []


class Http(BaseHTTPRequestHandler):
    """STS, and the receiver of webhooks."""

    def answer(self, body: str) -> tuple[int, str]:
        if self.path.startswith("/hook/"):
            DELIVERED.append(self.path.removeprefix("/hook/"))
            return 200, ""
        form = dict(parse_qsl(body))
        role = form["RoleArn"].split("/")[1]
        ASSUMED.append(role)
        if role == "forbidden":
            return 403, "<Error><Code>AccessDenied</Code></Error>"
        if role == "flaky" and ASSUMED.count(role) % 2:
            return 503, ""
        [scope] = re.findall(r"Credential=(.*?)/\d+/(.*?)/", self.headers["Authorization"])
        session = {
            "AccessKeyId": ".".join([*scope, role, form["RoleSessionName"], form.get("ExternalId", "")]),
            "SecretAccessKey": SECRET,
            "SessionToken": SESSION_TOKEN,
            "Expiration": "2100-01-01T00:00:00Z",
        }
        xml = "".join(f"<{name}>{value}</{name}>" for name, value in session.items())
        for name in ["Credentials", "AssumeRoleResult", "AssumeRoleResponse"]:
            xml = f"<{name}>{xml}</{name}>"
        return 200, xml

    def do_POST(self) -> None:
        status, body = self.answer(self.rfile.read(int(self.headers["Content-Length"])).decode())
        self.send_response_only(status)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body.encode())


def client_file(msk: Listener, mechanism: str, options: str = "") -> str:
    return (
        f"bootstrap.servers={msk.address}\nsecurity.protocol=SASL_PLAINTEXT\nsasl.mechanism={mechanism}\n"
        f"sasl.jaas.config={MODULES[mechanism]} required {options};\n{HANDLERS[mechanism]}"
    )


def assert_no_secret(msk: Listener, output: str) -> None:
    assert "hidden-" not in output and "X-Amz-Signature" not in output, output
    assert not any(login.message[-100:] in output for login in msk.logins), output


def run(msk: Listener, properties: str, *arguments: str) -> tuple[int, str]:
    """Runs a command whose last argument is the client file."""
    msk.logins.clear()
    Path("client").write_text(properties)
    done = subprocess.run([OTTLA, *arguments, "client"], capture_output=True, text=True, timeout=120)
    assert_no_secret(msk, done.stdout + done.stderr)
    return done.returncode, done.stdout + done.stderr


def commands(msk: Listener) -> None:
    for mechanism in MODULES:
        for options, key_id in IDENTITIES.items():
            code, output = run(msk, client_file(msk, mechanism, options), "topic", "list", "--command-config")
            assert code == 0 and "events" in output, (options, output)
            assert {(n.mechanism, n.key_id) for n in msk.logins} == {(mechanism, key_id)}, msk.logins
        for options, error in FAILURES.items():
            code, output = run(msk, client_file(msk, mechanism, options), "topic", "list", "--command-config")
            assert code != 0 and error in output and not any(n.is_valid for n in msk.logins), (options, output)
        code, output = run(msk, client_file(msk, mechanism), "migrate", "check", "--source-config")
        assert code in (0, 1) and msk.logins, output
        Path("rule.sql").write_text("SELECT * FROM events")
        backtest = ["sql", "backtest", "rule.sql", "--input", "events=topic:events", "--bootstrap-server", msk.address]
        code, output = run(msk, client_file(msk, mechanism), *backtest, "--command-config")
        assert code == 0 and "librdkafka" in {n.software for n in msk.logins}, output
    del os.environ["AWS_ACCESS_KEY_ID"]
    for cause in ["there is no AWS_ACCESS_KEY_ID", "set AWS_REGION"]:
        code, output = run(msk, client_file(msk, "AWS_MSK_IAM"), "topic", "list", "--command-config")
        assert code != 0 and cause in output, output
        os.environ.pop("AWS_REGION", None)


@contextmanager
def started(*command: str) -> Iterator[None]:
    """Runs a program with its output in the file `log`."""
    with Path("log").open("w") as log, subprocess.Popen(command, stdout=log, stderr=log) as process:
        try:
            yield
        finally:
            process.kill()


def wait_for(what: str, is_done: Callable[[], object]) -> None:
    deadline = time.monotonic() + 90
    while not is_done():
        assert time.monotonic() < deadline, f"timed out: {what}\n{Path('log').read_text()[-5000:]}"
        time.sleep(0.05)


def workers(msk: Listener) -> None:
    elsewhere = Listener(BROKER)
    for mechanism in MODULES:
        run_worker(msk, mechanism, elsewhere)
    assert elsewhere.connections == 0


def run_worker(msk: Listener, mechanism: str, elsewhere: Listener) -> None:
    msk.logins.clear()
    topics = "".join(
        f"{kind}.storage.topic={mechanism}.{kind}\n{kind}.storage.replication.factor=1\n"
        for kind in ["config", "offset", "status"]
    )
    Path("worker").write_text(
        f"{client_file(msk, mechanism)}{topics}group.id={mechanism}\nlisteners=http://{HOST}:{sys.argv[4]}\n"
        f"key.converter=StringConverter\nvalue.converter=StringConverter\nottla.connect.spool.dir={Path.cwd()}/spool\n"
    )

    def deploy(name: str, overrides: dict[str, str]) -> subprocess.CompletedProcess[str]:
        config = {
            "connector.class": "WebhookSink",
            "topics": "events",
            "http.url": f"{os.environ['AWS_ENDPOINT_URL']}/hook/{name}",
            "http.authorization.type": "none",
        } | {f"consumer.override.{key}": value for key, value in overrides.items()}
        Path("connector.json").write_text(json.dumps({"name": name, "config": config}))
        command = [OTTLA, "connector", "apply", "connector.json", "--url", f"http://{HOST}:{sys.argv[4]}"]
        return subprocess.run(command, capture_output=True, text=True, timeout=120)

    inherits, own = f"{mechanism}-inherits", f"{mechanism}-own"
    with started(OTTLA, "connect-distributed", "worker"):
        wait_for("the worker takes a connector", lambda: deploy(inherits, {}).returncode == 0)
        deployed = deploy(own, {"sasl.jaas.config": f'{MODULES[mechanism]} required {ROLE}team";'})
        assert deployed.returncode == 0, deployed
        refused = deploy("redirected", {"bootstrap.servers": elsewhere.address})
        assert refused.returncode != 0 and "bootstrap.servers differs" in refused.stdout + refused.stderr, refused
        wait_for("both connectors deliver", lambda: {inherits, own} <= set(DELIVERED))
    assert all(login.is_valid and login.mechanism == "OAUTHBEARER" for login in msk.logins), msk.logins
    seen = {(login.software, login.key_id) for login in msk.logins}
    assert seen >= {("ottla", "ENV"), ("librdkafka", "ENV"), ("librdkafka", f"ENV.{REGION}.team.aws-msk-iam-auth.")}, (
        seen
    )
    assert_no_secret(msk, Path("log").read_text())


def link(msk: Listener) -> None:
    own = f"{HOST}:{sys.argv[4]}"
    keys = [f"listeners=PLAINTEXT://{own}", "log.dirs=data", f"ottla.metrics.listener={HOST}:0"]

    def ask(*words: str) -> subprocess.CompletedProcess[str]:
        return subprocess.run([OTTLA, *words, "--bootstrap-server", own], capture_output=True, text=True, timeout=120)

    with started(OTTLA, "server", *[word for key in keys for word in ("--override", key)]):
        wait_for("the broker", lambda: ask("topic", "list").returncode == 0)
        for mechanism in MODULES:
            create = ["link", "create", "msk", "--replace", "--bootstrap-server", own, "--topics", "events"]
            code, output = run(msk, client_file(msk, mechanism, 'awsProfileName="wrong"'), *create, "--source-config")
            assert code != 0 and "Access denied" in output, output
            code, output = run(msk, client_file(msk, mechanism, f'{ROLE}link"'), *create, "--source-config")
            assert code == 0, output
            wait_for("the record", lambda: "{}" in ask("topic", "consume", "events").stdout)
            assert ask("link", "promote", "msk", "--dry-run").returncode == 0
            assert (mechanism, f"ENV.{REGION}.link.aws-msk-iam-auth.") in {(n.mechanism, n.key_id) for n in msk.logins}
    assert_no_secret(msk, Path("log").read_text())


def java(msk: Listener) -> None:
    """The library cannot be given a time, so it signs in every second while Ottla logs in."""

    def is_the_same(mechanism: str) -> bool:
        code, output = run(msk, client_file(msk, mechanism), "topic", "list", "--command-config")
        assert code == 0, output
        lines = [line.partition(" ") for line in Path("log").read_text().split("\n")[:-1]]
        theirs = [fields(mechanism, message) for name, _, message in lines if name == mechanism]
        return fields(mechanism, msk.logins[0].message) in theirs

    with started("java", "-cp", f"{sys.argv[4]}/*", str(Path(__file__).with_name("Sign.java")), HOST):
        wait_for("the same payload", lambda: is_the_same("AWS_MSK_IAM"))
        wait_for("the same token", lambda: is_the_same("OAUTHBEARER"))


def main() -> None:
    http = ThreadingHTTPServer((HOST, 0), Http)
    threading.Thread(target=http.serve_forever, daemon=True).start()
    with tempfile.TemporaryDirectory() as home:
        os.chdir(home)
        Path("config").write_text(PROFILES)
        environment = {
            "HOME": home,
            "PATH": os.environ["PATH"],
            "RUST_LOG": "debug,aws=trace",
            "AWS_CONFIG_FILE": f"{home}/config",
            "AWS_ENDPOINT_URL": f"http://{HOST}:{http.server_port}",
            "AWS_EC2_METADATA_DISABLED": "true",
            "AWS_REGION": REGION,
            "AWS_ACCESS_KEY_ID": "ENV",
            "AWS_SECRET_ACCESS_KEY": SECRET,
            "AWS_SESSION_TOKEN": SESSION_TOKEN,
        }
        os.environ.clear()
        os.environ.update(environment)
        {"commands": commands, "workers": workers, "link": link, "java": java}[SCENARIO](Listener(BROKER))


if __name__ == "__main__":
    main()
