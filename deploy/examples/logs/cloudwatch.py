"""Generates log events and packs them as CloudWatch Logs and Amazon Data Firehose deliver them."""

import base64
import gzip
import json
import random
import time
import uuid
from collections.abc import Iterator

from pipeline import Record

# The lines of Lambda's Python and Node.js runtimes, and of a container.
LINES = {
    "/aws/lambda/checkout": "[{level}]\t{time}\t{request}\t{text}\n",
    "/aws/lambda/search": "{time}\t{request}\t{level}\t{text}\n",
    "/ecs/payments": "{level} {text}",
}
SERVICES = list(LINES)
MINUTES = 10
MINUTE_MS = 60_000
BATCH_MS = 5000
FAILING_SERVICE, FAILING_MINUTES = "/ecs/payments", (5, 6)


def batches() -> Iterator[list[Record]]:
    """For each five seconds of the last ten minutes, one subscription payload of each service."""
    chance = random.Random(7)
    first_ms = (time.time_ns() // 1_000_000 // MINUTE_MS - MINUTES) * MINUTE_MS
    for elapsed_ms in range(0, MINUTES * MINUTE_MS, BATCH_MS):
        failing = FAILING_SERVICE if elapsed_ms // MINUTE_MS in FAILING_MINUTES else None
        yield [payload(chance, name, first_ms + elapsed_ms, 0.3 if name == failing else 0.01) for name in SERVICES]


def payload(chance: random.Random, service: str, start_ms: int, error_rate: float) -> Record:
    events = [
        {
            "id": f"{chance.getrandbits(180):056}",
            "timestamp": start_ms + offset_ms,
            "message": line(service, start_ms + offset_ms, is_error=chance.random() < error_rate),
        }
        for offset_ms in sorted(chance.sample(range(BATCH_MS), chance.randint(15, 35)))
    ]
    source = {"owner": "123456789012", "logGroup": service, "logStream": "main", "subscriptionFilters": ["all"]}
    return {"messageType": "DATA_MESSAGE", **source, "logEvents": events}


def line(service: str, time_ms: int, is_error: bool) -> str:
    level, text = ("ERROR", "upstream timed out") if is_error else ("INFO", "request served")
    moment = time.strftime(f"%Y-%m-%dT%H:%M:%S.{time_ms % 1000:03}Z", time.gmtime(time_ms // 1000))
    return LINES[service].format(level=level, time=moment, request=uuid.uuid4(), text=text)


def delivery(batch: list[Record], access_key: str) -> tuple[bytes, dict[str, str]]:
    """The body and headers of Firehose's request to an HTTP endpoint."""
    request_id = str(uuid.uuid4())
    records = [{"data": base64.b64encode(gzip.compress(json.dumps(item).encode())).decode()} for item in batch]
    body = {"requestId": request_id, "timestamp": time.time_ns() // 1_000_000, "records": records}
    headers = {"Protocol-Version": "1.0", "Request-Id": request_id, "Access-Key": access_key}
    headers = {f"X-Amz-Firehose-{name}": value for name, value in headers.items()}
    return json.dumps(body).encode(), headers | {"Content-Type": "application/json"}
