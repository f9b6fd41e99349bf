"""A stand-in for an IAM listener of MSK: a proxy that verifies logins with AWS's signers, before a plaintext broker."""

import base64
import contextlib
import json
import socket
import struct
import threading
from dataclasses import dataclass
from datetime import datetime
from socketserver import StreamRequestHandler, ThreadingTCPServer
from typing import Any
from unittest.mock import patch
from urllib.parse import parse_qsl, urlsplit

from aws_msk_iam_sasl_signer import MSKAuthTokenProvider
from botocore.auth import SigV4QueryAuth
from botocore.awsrequest import AWSRequest
from botocore.credentials import CredentialProvider, Credentials

HOST = "127.0.0.1"
REGION = "eu-west-1"
SECRET = "hidden-secret/+"
SESSION_TOKEN = "hidden-token/+=="
HANDSHAKE, API_VERSIONS, AUTHENTICATE = 17, 18, 36
AUTHENTICATION_FAILED = 58
CLOCK = threading.Lock()

Fields = dict[str, str]


def fields(mechanism: str, message: str) -> Fields:
    """The content of a payload or token. The user agent must be present, but its value is not signed."""
    if mechanism == "AWS_MSK_IAM":
        return dict(json.loads(message)) | {"user-agent": str(bool(json.loads(message)["user-agent"]))}
    assert "=" not in message
    url = urlsplit(base64.urlsafe_b64decode(message + "==").decode())
    query = dict(parse_qsl(url.query))
    return query | {
        "User-Agent": str(bool(query["User-Agent"])),
        "url": f"{url.scheme}://{url.netloc}{url.path or '/'}",
    }


class Fixed(CredentialProvider):  # type: ignore[misc]
    def __init__(self, credentials: Any) -> None:
        self.credentials = credentials

    def load(self) -> Any:
        return self.credentials


def expected(mechanism: str, key_id: str, date: str) -> Fields:
    """What AWS's Python libraries sign at that time. Only the key `PERMANENT` has no session token."""
    credentials = Credentials(key_id, SECRET, None if key_id == "PERMANENT" else SESSION_TOKEN)
    with CLOCK, patch("botocore.auth.get_current_datetime", return_value=datetime.strptime(date, "%Y%m%dT%H%M%S%z")):
        if mechanism == "OAUTHBEARER":
            token, _ = MSKAuthTokenProvider.generate_auth_token_from_credentials_provider(REGION, Fixed(credentials))
            return fields(mechanism, token)
        request = AWSRequest("GET", f"https://{HOST}/", params={"Action": "kafka-cluster:Connect"})
        SigV4QueryAuth(credentials, "kafka-cluster", REGION, expires=900).add_auth(request)
    signed = {name.lower(): value for name, value in parse_qsl(urlsplit(request.url).query)}
    return signed | {"version": "2020_10_22", "host": HOST, "user-agent": "True"}


@dataclass
class Login:
    mechanism: str
    key_id: str
    software: str
    message: str
    is_valid: bool


class Listener(ThreadingTCPServer):
    daemon_threads = True

    def __init__(self, broker: str) -> None:
        super().__init__((HOST, 0), Connection)
        host, port = broker.split(":")
        self.broker = (host, int(port))
        self.address = f"{HOST}:{self.server_address[1]}"
        self.logins: list[Login] = []
        self.connections = 0
        threading.Thread(target=self.serve_forever, daemon=True).start()


def read_frame(stream: Any) -> bytes:
    size = stream.read(4)
    if len(size) < 4:
        raise ConnectionError
    return bytes(stream.read(int.from_bytes(size)))


def sized(data: bytes, width: int = 4) -> bytes:
    return len(data).to_bytes(width) + data


class Connection(StreamRequestHandler):
    server: Listener
    software = "ottla"

    def handle(self) -> None:
        self.server.connections += 1
        with contextlib.suppress(OSError), socket.create_connection(self.server.broker) as broker:
            threading.Thread(target=self.relay, args=(broker,), daemon=True).start()
            try:
                is_logged_in = self.log_in(broker)
                while is_logged_in:
                    broker.sendall(sized(read_frame(self.rfile)))
            finally:
                broker.shutdown(socket.SHUT_RDWR)

    def relay(self, broker: socket.socket) -> None:
        """Passes on the responses, with the proxy's port in place of the broker's."""
        host, port = self.server.broker
        real, own = (host.encode() + p.to_bytes(4) for p in (port, self.server.server_address[1]))
        with contextlib.suppress(OSError, ValueError), broker.makefile("rb") as responses:
            while True:
                self.wfile.write(sized(read_frame(responses).replace(real, own)))

    def log_in(self, broker: socket.socket) -> bool:
        mechanism = ""
        while True:
            request = read_frame(self.rfile)
            api, version, correlation, id_length = struct.unpack(">hh4sh", request[:10])
            body = request[10 + max(id_length, 0) :]
            if api == API_VERSIONS:
                self.software = "librdkafka" if b"librdkafka" in body else self.software
                broker.sendall(sized(request))
            elif api == HANDSHAKE:
                mechanism = body[2:].decode()
                self.wfile.write(sized(correlation + struct.pack(">hi", 0, 1) + body))
            else:
                assert (api, version) == (AUTHENTICATE, 1)
                is_valid = self.verify(mechanism, body[4:].decode())
                reply = b'{"version":"2020_10_22","request-id":"1"}' if mechanism == "AWS_MSK_IAM" else b""
                code, error = (0, b"") if is_valid else (AUTHENTICATION_FAILED, b"Access denied")
                self.wfile.write(sized(correlation + code.to_bytes(2) + sized(error, 2) + sized(reply) + bytes(8)))
                return is_valid

    def verify(self, mechanism: str, message: str) -> bool:
        message = message.removeprefix("n,,\x01auth=Bearer ").removesuffix("\x01\x01")
        given = fields(mechanism, message)
        lower = {name.lower(): value for name, value in given.items()}
        key_id = lower["x-amz-credential"].split("/")[0]
        is_valid = given == expected(mechanism, key_id, lower["x-amz-date"])
        self.server.logins.append(Login(mechanism, key_id, self.software, message, is_valid))
        return is_valid
