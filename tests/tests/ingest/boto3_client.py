"""Calls the HTTP sources that aws.rs has created with boto3, and checks the answers and boto3's retries."""

import datetime
import sys
from typing import Any
from unittest import mock

import boto3
from botocore.config import Config
from botocore.exceptions import ClientError

SESSION = boto3.Session()


def client(
    service: str, connector: str = "events", key: str = "AKIDTEST", secret: str = "a/secret+key", mode: str = "standard"
) -> Any:
    return SESSION.client(
        service,
        endpoint_url=f"{sys.argv[1]}/ingest/{connector}",
        region_name="eu-west-1",
        aws_access_key_id=key,
        aws_secret_access_key=secret,
        config=Config(retries={"mode": mode, "total_max_attempts": 2}),
    )


def refused(call: Any, code: str, words: str, retries: Any = 0, **arguments: Any) -> Any:
    try:
        answer = call(**arguments)
    except ClientError as error:
        answer = error.response
    found = answer.get("Error", {})
    assert found.get("Code") == code and words in found["Message"], (code, words, answer)
    assert answer["ResponseMetadata"]["RetryAttempts"] == retries, answer
    return answer


def signed_at(minutes: int) -> Any:
    now = datetime.datetime.now(datetime.UTC) + datetime.timedelta(minutes=minutes)
    return mock.patch("botocore.auth.get_current_datetime", return_value=now)


def writes() -> None:
    kinesis, firehose = client("kinesis"), client("firehose")
    with signed_at(-10):
        answer = kinesis.put_record(StreamName="events", PartitionKey="a", Data=b"one")
    assert (answer["ShardId"], answer["SequenceNumber"]) == ("shardId-000000000000", "0"), answer
    records = [{"PartitionKey": "é", "Data": b"two"}, {"PartitionKey": "b", "Data": b""}]
    answer = kinesis.put_records(StreamARN="arn:aws:kinesis:eu-west-1:123456789012:stream/events", Records=records)
    assert answer["FailedRecordCount"] == 0 and [r["SequenceNumber"] for r in answer["Records"]] == ["1", "2"], answer
    assert firehose.put_record(DeliveryStreamName="events", Record={"Data": b"three"})["RecordId"] == "0-3"
    answer = firehose.put_record_batch(DeliveryStreamName="events", Records=[{"Data": b"four"}, {"Data": b"five"}])
    assert answer["FailedPutCount"] == 0 and answer["RequestResponses"] == [{"RecordId": "0-4"}, {"RecordId": "0-5"}]
    client("kinesis", "large").put_record(StreamName="large", PartitionKey="k", Data=b"x" * ((10 << 20) - 1))

    # The topic refuses the first record, which fills a batch by itself.
    records = [{"PartitionKey": "k", "Data": b"x" * 3999}, {"PartitionKey": "k", "Data": b"fits"}]
    small = client("kinesis", "small")
    answer = small.put_records(StreamName="small", Records=records)
    failed, written = answer["Records"]
    assert answer["FailedRecordCount"] == 1 and failed["ErrorCode"] == "InvalidArgumentException", answer
    assert written["SequenceNumber"] == "0", answer
    refused(small.put_records, "InvalidArgumentException", "max.message.bytes", StreamName="small", Records=records[:1])
    # Together, these exceed the topic's limit.
    answer = small.put_records(StreamName="small", Records=[{"PartitionKey": "k", "Data": b"y" * 500}] * 7)
    assert answer["FailedRecordCount"] == 0, answer


def refusals(mode: str) -> None:
    def put(code: str, words: str, caller: Any = None, **changes: Any) -> Any:
        arguments = {"StreamName": "events", "PartitionKey": "k", "Data": b"refused"} | changes
        return refused((caller or kinesis).put_record, code, words, **arguments)

    kinesis = client("kinesis", mode=mode)
    put("ResourceNotFoundException", "stream is events", StreamName="small")
    put("ResourceNotFoundException", "no HTTP source", client("kinesis", "none", mode=mode))
    put("UnrecognizedClientException", "access key ID", client("kinesis", key="OTHER", mode=mode))
    put("InvalidSignatureException", "does not match", client("kinesis", secret="wrong", mode=mode))
    put("InvalidArgumentException", "AggregationEnabled=false", Data=b"\xf3\x89\x9a\xc2" + bytes(20))
    put("InvalidArgumentException", "http.record.max.bytes", Data=bytes(1 << 20))
    put("InvalidArgumentException", "256 characters", PartitionKey="k" * 257)
    put("DryRunOperationException", "DryRun", DryRun=True)
    refused(kinesis.list_streams, "UnknownOperationException", "PutRecords")
    with signed_at(-20):
        put("InvalidSignatureException", "Signature expired")
    with signed_at(20):
        put("InvalidSignatureException", "Signature not yet current")

    changed = client("kinesis", mode=mode)
    changed.meta.events.register(
        "before-send", lambda request, **_: setattr(request, "body", request.body.replace(b'"k"', b'"x"'))
    )
    put("InvalidSignatureException", "does not match", changed)

    put("ServiceUnavailable", "PAUSED", client("kinesis", "paused", mode=mode), retries=1)
    paused = client("firehose", "paused", mode=mode).put_record
    refused(paused, "ServiceUnavailableException", "PAUSED", 1, DeliveryStreamName="paused", Record={"Data": b""})


writes()
refusals("standard")
refusals("legacy")
