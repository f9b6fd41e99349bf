"""Clients with their defaults: client.py BOOTSTRAP TOPIC PAUSE_S SECURITY_JSON. Produces and consumes until a line comes on standard
input, then says as JSON what an application was shown: errors, what was acknowledged, what was read.
"""

import json
import sys
import threading
import time

from confluent_kafka import Consumer, Producer, TopicPartition

PATIENCE_S = 60
FIRST = 100


def main():
    bootstrap, topic, pause_s, security = sys.argv[1:]
    access = {"bootstrap.servers": bootstrap} | json.loads(security)
    ended = threading.Event()
    threading.Thread(target=lambda: (sys.stdin.readline(), ended.set()), daemon=True).start()
    errors, acknowledged, read = [], {}, set()

    def delivered(error, message):
        if error:
            errors.append(f"produce: {error}")
        else:
            acknowledged[message.value().decode()] = (message.partition(), message.offset())

    producer = Producer({**access, "enable.idempotence": True, "linger.ms": 0})
    consumer = Consumer({**access, "group.id": "fraud", "auto.offset.reset": "earliest"})

    def take(wait_s):
        message = consumer.poll(wait_s)
        if message is not None and message.error():
            errors.append(f"consume: {message.error()}")
        elif message is not None:
            read.add(message.value().decode())

    sent = 0
    said = subscribed = False
    while not ended.is_set():
        producer.produce(topic, key=str(sent % 17), value=f"payment {sent}", on_delivery=delivered)
        sent += 1
        producer.poll(0)
        # The producer may have to create the topic, and until then a consumer reports that it is unknown.
        if not subscribed and len(acknowledged) > FIRST // 2:
            subscribed = True
            consumer.subscribe([topic])
        take(0)
        time.sleep(float(pause_s))
        if not said and len(read) > FIRST:
            said = True
            print("both work", flush=True)
    left = producer.flush(PATIENCE_S)
    deadline = time.monotonic() + PATIENCE_S
    while len(read) < len(acknowledged) and time.monotonic() < deadline:
        take(0.1)
    consumer.close()
    in_log = stored(access, topic)
    # librdkafka reports no offset for a batch whose own response was an error, if a later batch proves that it was written.
    for value, (partition, offset) in acknowledged.items():
        if offset is None and value in in_log:
            acknowledged[value] = (partition, in_log[value][1])
    print(json.dumps({
        "errors": errors,
        "sent": sent,
        "left": left,
        "acknowledged": len(acknowledged),
        "read": len(read),
        "missing": sorted(set(acknowledged) - read)[:10],
        "stored_as_acknowledged": in_log == acknowledged,
        "differences": sorted(map(str, in_log.items() ^ acknowledged.items()))[:10],
    }))


def stored(access, topic):
    """Every record of the topic, once: where it is. A record that is there twice has a second name."""
    consumer = Consumer({**access, "group.id": "audit", "enable.partition.eof": True})
    partitions = consumer.list_topics(topic).topics[topic].partitions
    consumer.assign([TopicPartition(topic, partition, 0) for partition in partitions])
    found, ends = {}, set()
    deadline = time.monotonic() + PATIENCE_S
    while len(ends) < len(partitions) and time.monotonic() < deadline:
        message = consumer.poll(1)
        if message is None:
            continue
        if message.error():
            ends.add(message.partition())
            continue
        name = message.value().decode()
        place = (message.partition(), message.offset())
        found[name if name not in found else f"{name} again at {place}"] = place
    consumer.close()
    return found


main()
