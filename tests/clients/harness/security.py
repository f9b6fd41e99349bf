"""TLS and logins for `run --secure`: the files, the brokers' settings and each client's.

The files are in the folder that $OTTLA_SECURITY names. Without it, the clients' settings are empty.
"""

import base64
import hashlib
import hmac
import os
import secrets
import ssl
import subprocess
from collections.abc import Callable
from pathlib import Path

VARIABLE = "OTTLA_SECURITY"
USER, PASSWORD = "suite", "suite-secret"
STORE_PASSWORD = "store-secret"
SCRAM_USERS = [f"SCRAM-SHA-{bits}=[name={USER},password={PASSWORD}]" for bits in (256, 512)]
PLAIN = "org.apache.kafka.common.security.plain.PlainLoginModule required"
SCRAM = "org.apache.kafka.common.security.scram.ScramLoginModule required"


def folder() -> Path | None:
    return Path(os.environ[VARIABLE]) if os.environ.get(VARIABLE) else None


def create(path: Path) -> None:
    """Writes a CA, the brokers' key store and the clients' files, for this process and its children."""
    path.mkdir()
    new = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 2"
    for command in (
        f"{new} -subj /CN=ca -keyout ca.key -out ca.pem -addext keyUsage=keyCertSign",
        f"{new} -subj /CN=broker -keyout broker.key -out broker.pem -CA ca.pem -CAkey ca.key"
        " -addext basicConstraints=CA:FALSE -addext subjectAltName=IP:127.0.0.1,DNS:localhost",
        f"openssl pkcs12 -export -in broker.pem -inkey broker.key -out broker.p12 -passout pass:{STORE_PASSWORD}",
        f"keytool -importcert -noprompt -file ca.pem -keystore ca.jks -storetype JKS -storepass {STORE_PASSWORD}",
    ):
        subprocess.run(command.split(), cwd=path, check=True, capture_output=True)
    java = {
        "security.protocol": "SASL_SSL",
        "sasl.mechanism": "SCRAM-SHA-512",
        "sasl.jaas.config": f'{SCRAM} username="{USER}" password="{PASSWORD}";',
        "ssl.truststore.location": str(path / "ca.jks"),
        "ssl.truststore.password": STORE_PASSWORD,
    }
    os.environ[VARIABLE] = str(path)
    os.environ["KCAT_CONFIG"] = str(path / "kcat.conf")
    for name, settings in (("client.properties", java), ("kcat.conf", librdkafka())):
        (path / name).write_text("".join(f"{key}={value}\n" for key, value in settings.items()))


def broker() -> dict[str, str]:
    """The suites' user is no super user, so each request passes through the authorizer."""
    if not (path := folder()):
        return {}
    settings = {
        "listener.security.protocol.map": "PLAINTEXT:SASL_SSL,CONTROLLER:SASL_SSL",
        "inter.broker.listener.name": "PLAINTEXT",
        "ssl.keystore.location": str(path / "broker.p12"),
        "ssl.keystore.password": STORE_PASSWORD,
        "ssl.truststore.location": str(path / "ca.jks"),
        "ssl.truststore.password": STORE_PASSWORD,
        "sasl.enabled.mechanisms": "PLAIN,SCRAM-SHA-256,SCRAM-SHA-512",
        "sasl.mechanism.inter.broker.protocol": "PLAIN",
        "sasl.mechanism.controller.protocol": "PLAIN",
        "listener.name.controller.sasl.enabled.mechanisms": "PLAIN",
        "listener.name.plaintext.scram-sha-256.sasl.jaas.config": f"{SCRAM};",
        "listener.name.plaintext.scram-sha-512.sasl.jaas.config": f"{SCRAM};",
        # The clients that can re-authenticate use this mechanism.
        "listener.name.plaintext.scram-sha-512.connections.max.reauth.ms": "20000",
        "authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
        "super.users": "User:node",
        "allow.everyone.if.no.acl.found": "true",
    }
    node = f'{PLAIN} username="node" password="node-secret" user_node="node-secret";'
    return settings | {f"listener.name.{name}.plain.sasl.jaas.config": node for name in ("plaintext", "controller")}


def ottla() -> dict[str, str]:
    return broker() | {"ottla.scram.initial.users": ";".join(SCRAM_USERS)} if folder() else {}


def librdkafka(user: str = USER, password: str = PASSWORD) -> dict[str, str]:
    if not (path := folder()):
        return {}
    login = {"sasl.mechanism": "SCRAM-SHA-256", "sasl.username": user, "sasl.password": password}
    return login | {"security.protocol": "SASL_SSL", "ssl.ca.location": str(path / "ca.pem")}


def context() -> ssl.SSLContext | None:
    return ssl.create_default_context(cafile=path / "ca.pem") if (path := folder()) else None


def python() -> dict[str, object]:
    """The arguments of kafka-python and aiokafka."""
    if not folder():
        return {}
    login = {"sasl_mechanism": "SCRAM-SHA-256", "sasl_plain_username": USER, "sasl_plain_password": PASSWORD}
    return {**login, "security_protocol": "SASL_SSL", "ssl_context": context()}


def java_options() -> list[str]:
    """The options of Kafka's command-line tools."""
    return ["--command-config", str(path / "client.properties")] if (path := folder()) else []


def log_in(exchange: Callable[[bytes], bytes]) -> None:
    """The client's side of SCRAM-SHA-256 (RFC 5802). `exchange` sends a message and returns the answer."""
    first = f"n={USER},r={secrets.token_hex(12)}"
    challenge = exchange(f"n,,{first}".encode()).decode()
    fields = dict(field.split("=", 1) for field in challenge.split(","))
    salted = hashlib.pbkdf2_hmac("sha256", PASSWORD.encode(), base64.b64decode(fields["s"]), int(fields["i"]))
    key = hmac.digest(salted, b"Client Key", "sha256")
    final = f"c=biws,r={fields['r']}"
    signature = hmac.digest(hashlib.sha256(key).digest(), f"{first},{challenge},{final}".encode(), "sha256")
    proof = bytes(a ^ b for a, b in zip(key, signature, strict=True))
    exchange(f"{final},p={base64.b64encode(proof).decode()}".encode())
