"""Prints dashboard.ndjson as text, which checks its references and its fields."""

import json
import pathlib
from collections.abc import Iterator

from local import Failed
from pipeline import Pipeline, Record

HERE = pathlib.Path(__file__).resolve().parent


def show(servers: Pipeline) -> None:
    print("\nThe dashboard (import fraud/dashboard.ndjson in OpenSearch Dashboards), as text:")
    for title, rows in panels(servers):
        print(f"\n  {title}")
        for name, value in rows:
            print(f"    {name:24} {value:12.2f}")


def panels(servers: Pipeline) -> Iterator[tuple[str, list[tuple[str, float]]]]:
    """Title and rows of each visualization, by the queries that OpenSearch Dashboards makes of it."""
    saved = [json.loads(line) for line in (HERE / "dashboard.ndjson").read_text().splitlines()]
    known = {(item["type"], item["id"]): item for item in saved}
    for item in saved:
        for reference in item["references"]:
            if (reference["type"], reference["id"]) not in known:
                raise Failed(f"dashboard.ndjson: {item['id']} refers to {reference['id']}, which is not there")
        if item["type"] != "visualization":
            continue
        index = known["index-pattern", item["references"][0]["id"]]["attributes"]["title"]
        metric, bucket = json.loads(item["attributes"]["visState"])["aggs"]
        status, said = servers.search(
            "GET", f"{index}/_search", {"size": 0, "aggs": {"rows": aggregation(metric, bucket)}}
        )
        rows = said["aggregations"]["rows"]["buckets"] if status == 200 else []
        if not rows:
            raise Failed(f"{item['attributes']['title']}: {said}")
        names = [row.get("key_as_string", row["key"]) for row in rows]
        values = [row["doc_count"] if metric["type"] == "count" else row["metric"]["value"] for row in rows]
        yield item["attributes"]["title"], list(zip(names, values, strict=True))


def aggregation(metric: Record, bucket: Record) -> Record:
    params = bucket["params"]
    if bucket["type"] == "date_histogram":
        asked = {"auto_date_histogram": {"field": params["field"], "buckets": 10}}
    else:
        order = "_count" if metric["type"] == "count" else "metric"
        asked = {"terms": {"field": params["field"], "size": params["size"], "order": {order: params["order"]}}}
    if metric["type"] != "count":
        asked["aggs"] = {"metric": {metric["type"]: {"field": metric["params"]["field"]}}}
    return asked
