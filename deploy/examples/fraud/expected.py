"""The rules once more in plain Python, so that the example can check its alerts."""

import collections
import datetime
import math
from collections.abc import Iterator

from pipeline import Record

from fraud.payments import BLOCKLIST

EARTH_RADIUS_KM = 6371.0088


def seconds_between(earlier: Record, later: Record) -> float:
    return (
        datetime.datetime.fromisoformat(later["ts"]) - datetime.datetime.fromisoformat(earlier["ts"])
    ).total_seconds()


def distance_km(one: Record, other: Record) -> float:
    lat1, lon1, lat2, lon2 = map(math.radians, (one["lat"], one["lon"], other["lat"], other["lon"]))
    haversine = math.sin((lat2 - lat1) / 2) ** 2 + math.cos(lat1) * math.cos(lat2) * math.sin((lon2 - lon1) / 2) ** 2
    return 2 * EARTH_RADIUS_KM * math.asin(math.sqrt(haversine))


def cents(payment: Record) -> int:
    return round(float(payment["amount"]) * 100)


def broken_rules(payment: Record, history: list[Record]) -> Iterator[str]:
    """`history` has the card's earlier payments."""

    def recent(minutes: int) -> list[Record]:
        return [other for other in [*history, payment] if seconds_between(other, payment) <= 60 * minutes]

    if len(recent(5)) >= 5:
        yield "velocity"
    if cents(payment) < 200 and len({other["merchant"] for other in recent(10) if cents(other) < 200}) >= 3:
        yield "card-testing"
    if history:
        km = distance_km(history[-1], payment)
        if km > 500 and km * 3600 > 1000 * int(seconds_between(history[-1], payment)):
            yield "impossible-travel"
    earlier = history[-20:]
    if len(earlier) >= 5 and cents(payment) > 10 * math.floor(sum(map(cents, earlier)) / len(earlier) + 0.5):
        yield "unusual-amount"
    if payment["merchant"] in BLOCKLIST:
        yield "blocklist"


def alerts(payments: list[Record]) -> list[tuple[str, str]]:
    """The rule and payment of each alert, with the payments in order of time."""
    histories: dict[str, list[Record]] = collections.defaultdict(list)
    found = []
    for payment in sorted(payments, key=lambda payment: payment["ts"]):
        history = histories[payment["card"]]
        found += [(rule, payment["payment"]) for rule in broken_rules(payment, history)]
        history.append(payment)
    return found
