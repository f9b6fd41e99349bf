"""SNS topics in moto, each with a subscribed SQS queue of the same name.

sns.py PORT create TOPIC...              prints a new user's keys; from then on moto checks signatures
sns.py PORT receive ID SECRET TOPIC...   prints each queue's notifications, with their SQS attributes under "sqs"
"""

import json
import sys
import urllib.request
from collections.abc import Callable
from typing import Any

import boto3

ENDPOINT = f"http://127.0.0.1:{sys.argv[1]}"


def client(service: str, key: str = "dummy", secret: str = "dummy") -> Any:
    return boto3.client(
        service, "us-east-1", endpoint_url=ENDPOINT, aws_access_key_id=key, aws_secret_access_key=secret
    )


def create(*names: str) -> list[str]:
    sns, sqs, iam = client("sns"), client("sqs"), client("iam")
    for name in names:
        fifo = name.endswith(".fifo")
        topic = sns.create_topic(Name=name, Attributes={"FifoTopic": "true"} if fifo else {})["TopicArn"]
        sqs.create_queue(QueueName=name, Attributes={"FifoQueue": "true"} if fifo else {})
        sns.subscribe(TopicArn=topic, Protocol="sqs", Endpoint=topic.replace(":sns:", ":sqs:"))
    iam.create_user(UserName="sink")
    statement = {"Effect": "Allow", "Action": ["sns:Publish*", "sqs:*"], "Resource": "*"}
    policy = json.dumps({"Version": "2012-10-17", "Statement": [statement]})
    iam.put_user_policy(UserName="sink", PolicyName="publish", PolicyDocument=policy)
    key = iam.create_access_key(UserName="sink")["AccessKey"]
    request = urllib.request.Request(f"{ENDPOINT}/moto-api/reset-auth", b"0", {"Content-Type": "text/plain"})
    urllib.request.urlopen(request).close()
    return [key["AccessKeyId"], key["SecretAccessKey"]]


def receive(key: str, secret: str, *names: str) -> dict[str, list[Any]]:
    sqs = client("sqs", key, secret)
    found: dict[str, list[Any]] = {name: [] for name in names}
    for name in names:
        queue = sqs.get_queue_url(QueueName=name)["QueueUrl"]
        ask = {"QueueUrl": queue, "MaxNumberOfMessages": 10, "AttributeNames": ["All"]}
        while messages := sqs.receive_message(**ask).get("Messages"):
            found[name] += [json.loads(m["Body"]) | {"sqs": m["Attributes"]} for m in messages]
            handles = [{"Id": str(i), "ReceiptHandle": m["ReceiptHandle"]} for i, m in enumerate(messages)]
            sqs.delete_message_batch(QueueUrl=queue, Entries=handles)
    return found


if __name__ == "__main__":
    commands: dict[str, Callable[..., Any]] = {"create": create, "receive": receive}
    print(json.dumps(commands[sys.argv[2]](*sys.argv[3:])))
