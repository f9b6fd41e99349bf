"""A topic, its consumer group and its audited archive move from Apache Kafka to Ottla, at the same offsets."""

import concurrent.futures
import json
import pathlib
import shlex
import subprocess
import threading

from local import openssl
from pipeline import Pipeline, check_equal

from apache_kafka import Kafka
from ports import free_port

HERE = pathlib.Path(__file__).resolve().parent
LINK = "from-kafka"


def prepare(servers: Pipeline) -> None:
    servers.has_search = False


def kcat(address: str, *options: str, given: str = "") -> list[str]:
    command = ["kcat", "-q", "-b", address, *options]
    done = subprocess.run(command, input=given, text=True, check=True, timeout=300, stdout=subprocess.PIPE)
    return done.stdout.splitlines()


class Shop:
    """A producer of payments, and the consumer group `billing`."""

    def __init__(self) -> None:
        self.sent = 0
        self.billed: list[int] = []

    def pay(self, address: str, count: int) -> None:
        numbers = range(self.sent, self.sent + count)
        lines = "".join(f"card-{n % 50}\t{json.dumps({'id': n, 'amount': n * 37 % 500})}\n" for n in numbers)
        kcat(address, "-P", "-t", "payments", "-K", "\t", "-z", "lz4", "-X", "enable.idempotence=true", given=lines)
        self.sent += count

    def bill(self, address: str) -> int:
        """Reads to the end, and commits. Returns the number of records."""
        lines = kcat(address, "-e", "-X", "auto.offset.reset=earliest", "-G", "billing", "payments")
        self.billed += [json.loads(line)["id"] for line in lines]
        return len(lines)


def show(servers: Pipeline, *command: str, codes: tuple[int, ...] = (0,)) -> None:
    print("\n$ ottla", shlex.join(command), flush=True)
    done = servers.run(*command, codes=codes)
    print((done.stderr + done.stdout).rstrip(), flush=True)


def link(servers: Pipeline, verb: str, *options: str, codes: tuple[int, ...] = (0,)) -> None:
    show(servers, "link", verb, LINK, *options, "--bootstrap-server", servers.bootstrap, codes=codes)


def archived(servers: Pipeline) -> list[int]:
    keys = [key for key in servers.objects("topics/payments") if key.endswith(".json")]
    return [payment["id"] for key in keys for payment in servers.read_records(key)]


def start_archive(servers: Pipeline, kafka: str) -> subprocess.Popen[bytes]:
    """Runs the connector of archive.json in a worker of its own, beside Kafka."""
    worker, connector = servers.folder / "kafka-worker.properties", servers.folder / "archive.properties"
    own = {
        "bootstrap.servers": kafka,
        "listeners": f"http://127.0.0.1:{free_port()}",
        "ottla.ingest.listeners": f"http://127.0.0.1:{free_port()}",
        "ottla.metrics.listener": f"127.0.0.1:{free_port()}",
        "offset.storage.file.filename": servers.folder / "offsets",
    }
    worker.write_text((HERE.parent / "worker.properties").read_text() + "".join(f"{k}={v}\n" for k, v in own.items()))
    settings = {"name": "archive"} | json.loads((HERE / "archive.json").read_text())
    connector.write_text("".join(f"{key}={value}\n" for key, value in settings.items()))
    process: subprocess.Popen[bytes] = servers.spawn("worker", servers.ottla, "connect-standalone", worker, connector)[
        0
    ]
    return process


def play(servers: Pipeline) -> None:
    print("Starting Apache Kafka", flush=True)
    shop = Shop()
    with Kafka("kafka", servers.folder) as kafka:
        servers.run("topic", "create", "payments", "--partitions", 3, "--bootstrap-server", kafka.address)
        worker = start_archive(servers, kafka.address)
        shop.pay(kafka.address, 5000)
        shop.bill(kafka.address)
        servers.wait_for("the archive", lambda: len(archived(servers)) >= shop.sent)
        print(f"Kafka has {shop.sent} payments. The group billing has read them, and an S3 sink has archived them.")
        copy(servers, kafka.address, shop)
        servers.stop(worker)
        switch(servers, kafka.address, shop)
    print("\nKafka is stopped.")
    carry_on(servers, shop)


def copy(servers: Pipeline, kafka: str, shop: Shop) -> None:
    stopped = threading.Event()

    def keep_paying() -> None:
        while not stopped.wait(0.3):
            shop.pay(kafka, 10)

    print("\n1. Create the link, while the producer writes to Kafka.")
    with concurrent.futures.ThreadPoolExecutor() as pool:
        producer = pool.submit(keep_paying)
        try:
            link(servers, "create", "--source", kafka, "--topics", ".*")
            status = ["link", "status", LINK, "--bootstrap-server", servers.bootstrap]
            servers.wait_for("the first copy", lambda: "payments following" in words(servers.run(*status).stdout))
            link(servers, "status")
            print("\n2. A promotion is refused while clients use Kafka.")
            link(servers, "promote", "--yes", "--wait", "0", codes=(4,))
        finally:
            stopped.set()
        producer.result()


def words(text: str) -> str:
    return " ".join(text.split())


def switch(servers: Pipeline, kafka: str, shop: Shop) -> None:
    shop.pay(kafka, 500)
    print("\n3. Stop the clients, and promote. Billing and the sink have not read the last payments.")
    link(servers, "promote", "--yes")
    show(servers, "migrate", "verify", "--link", LINK, "--target", servers.bootstrap)
    options = ["-C", "-e", "-t", "payments", "-f", "%p %o %T %k %s\n"]
    check_equal("the records on Ottla", kcat(servers.bootstrap, *options), kcat(kafka, *options))
    print(f"\nAll {shop.sent} payments have the same partition, offset and timestamp on both clusters.")


def carry_on(servers: Pipeline, shop: Shop) -> None:
    print("\n4. Start the clients on Ottla.")
    servers.connector(HERE / "archive.json")
    shop.pay(servers.bootstrap, 2000)
    count = shop.bill(servers.bootstrap)
    check_equal("the billed payments", shop.billed, range(shop.sent))
    print(f"Billing read {count} more payments, and has now read each of the {shop.sent} once.")

    servers.wait_for("the archive", lambda: len(archived(servers)) >= shop.sent)
    key = servers.folder / "audit.pub"
    key.write_text(openssl("pkey", "-pubout", given=servers.environment["AUDIT_KEY"]))
    options = ["--key", str(key), "--bootstrap-server", servers.bootstrap]
    servers.audit(["verify", "s3://archive/topics", *options], "\npayments ")
    check_equal("the archived payments", archived(servers), range(shop.sent))
    print(f"\nThe archive has each of the {shop.sent} payments once, in chains that began on Kafka.")
