"""Prints endpoints.txt: the host that boto3 selects for each service and region, or `-` for none. Sends nothing."""

import itertools
import os
from typing import Any
from urllib.parse import urlsplit

import boto3
from botocore.config import Config
from botocore.exceptions import EndpointResolutionError

REGIONS = ["us-east-1", "us-gov-west-1", "cn-north-1", "eusc-de-east-1", "us-iso-east-1", "us-isob-east-1"]
IPV4_REGIONS = ["eu-isoe-west-1", "us-isof-south-1"]
CALLS = {"s3": "list_buckets", "sns": "list_topics", "glue": "list_schemas", "sts": "get_caller_identity"}


class NotSentError(Exception):
    pass


def stop(request: Any, **_: object) -> None:
    raise NotSentError(urlsplit(request.url).hostname)


def host(session: Any, service: str, region: str, config: Any) -> str:
    try:
        getattr(session.client(service, region, config=config), CALLS[service])()
    except NotSentError as error:
        return str(error)
    except EndpointResolutionError:
        return "-"
    raise AssertionError("the request was not stopped")


def main() -> None:
    os.environ.clear()
    os.environ.update(HOME=os.devnull, AWS_EC2_METADATA_DISABLED="true", AWS_S3_US_EAST_1_REGIONAL_ENDPOINT="regional")
    session = boto3.Session("id", "secret")
    session.events.register("before-sign", stop)
    print("region fips dual-stack", *CALLS)
    for region, fips, dual_stack in itertools.product(REGIONS + IPV4_REGIONS, [False, True], [False, True]):
        if not (dual_stack and region in IPV4_REGIONS):
            config = Config(use_fips_endpoint=fips, use_dualstack_endpoint=dual_stack)
            print(region, fips, dual_stack, *(host(session, service, region, config) for service in CALLS))


if __name__ == "__main__":
    main()
