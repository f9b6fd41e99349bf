#!/usr/bin/env python3
"""Generates card payments, as lines of key, tab and JSON: payments.py [COUNT]

    deploy/examples/fraud/payments.py 100000 | kcat -b 127.0.0.1:9092 -t payments -P -K "$(printf '\\t')"

About one in fifty belongs to one of five invented kinds of fraud. The payments arrive out of order, through three
gateways. They cover the last 20 hours, so a rule that has already seen newer ones can treat them as late.
"""

import dataclasses
import datetime
import json
import random
import sys
import time
from collections.abc import Iterator
from typing import Any

# Country, latitude and longitude.
Place = tuple[str, float, float]
HOMES = [("DE", 52.52, 13.40), ("FR", 48.86, 2.35), ("NL", 52.37, 4.90), ("IT", 41.90, 12.50), ("ES", 40.42, -3.70)]
FAR_AWAY = [("US", 40.71, -74.01), ("BR", -23.55, -46.63), ("SG", 1.35, 103.82)]
MERCHANTS = [f"{kind}-{n}" for kind in ("grocery", "fuel", "books", "travel", "electronics") for n in range(40)]
BLOCKLIST = {"giftcards-7": "chargebacks", "casino-3": "unlicensed"}
PAYMENTS_PER_CARD = 20
SECOND = 1000
HOUR = 3600 * SECOND
PERIOD = 20 * HOUR
# The shortest and longest delay of each gateway. All are within the rules' sql.lateness.ms of five seconds.
GATEWAY_DELAYS_MS = [(5, 50), (20, 400), (3000, 3800)]


@dataclasses.dataclass
class Payment:
    time_ms: int
    card: int
    amount: float
    merchant: str
    place: Place
    # The label. Only the backtest sees it.
    fraud: bool


def home(card: int) -> Place:
    return HOMES[card % len(HOMES)]


def purchase(chance: random.Random, card: int, time_ms: int) -> Payment:
    """An ordinary payment. Cards differ in how much they spend."""
    amount = (8 + 6 * (card % 11)) * chance.lognormvariate(0, 0.7)
    return Payment(time_ms, card, amount, chance.choice(MERCHANTS), home(card), fraud=False)


def episode(chance: random.Random, card: int, time_ms: int) -> Iterator[Payment]:
    """A few payments that start at `time_ms`. Some honest episodes resemble fraud, so that no rule is perfect."""

    def stolen(after_ms: int, **changes: Any) -> Payment:
        return dataclasses.replace(purchase(chance, card, time_ms + after_ms), fraud=True, **changes)

    match chance.choice(["spree", "testing", "cloned", "large", "blocked", "errands"]):
        case "spree":
            # A script pays faster than the slowest gateway delivers.
            gap_ms = chance.choice([20, 700, 20 * SECOND])
            yield from (stolen(n * gap_ms) for n in range(chance.randint(6, 12)))
        case "testing":
            yield from (stolen(n * 100 * SECOND, amount=chance.uniform(0.1, 1.9)) for n in range(chance.randint(4, 6)))
        case "cloned":
            yield purchase(chance, card, time_ms)
            yield stolen(chance.randrange(60 * SECOND, HOUR // 2), place=chance.choice(FAR_AWAY))
        case "large":
            yield stolen(0, amount=chance.uniform(600, 3000))
        case "blocked":
            yield stolen(0, merchant=chance.choice(list(BLOCKLIST)))
        case "errands":
            yield from (purchase(chance, card, time_ms + n * 50 * SECOND) for n in range(chance.randint(3, 5)))


def labelled(count: int, seed: int = 7) -> list[dict[str, Any]]:
    """Payments in order of arrival, each with the label `fraud`. No two have the same time."""
    chance = random.Random(seed)
    cards = max(1, count // PAYMENTS_PER_CARD)
    drawn: list[Payment] = []
    while len(drawn) < count:
        card, time_ms = chance.randrange(cards), chance.randrange(PERIOD - HOUR)
        drawn += episode(chance, card, time_ms) if chance.random() < 0.007 else [purchase(chance, card, time_ms)]
    start_ms, previous_ms = time.time_ns() // 1_000_000 - PERIOD, -1
    records: list[dict[str, Any]] = []
    arrivals_ms = []
    for number, payment in enumerate(sorted(drawn[:count], key=lambda payment: payment.time_ms)):
        previous_ms = max(payment.time_ms, previous_ms + 1)
        country, latitude, longitude = payment.place
        arrivals_ms.append(previous_ms + chance.randint(*chance.choice(GATEWAY_DELAYS_MS)))
        records.append(
            {
                "payment": f"p{number:09}",
                "ts": timestamp(start_ms + previous_ms),
                "card": f"card-{payment.card:06}",
                "amount": round(payment.amount, 2),
                "merchant": payment.merchant,
                "country": country,
                "lat": latitude,
                "lon": longitude,
                "fraud": payment.fraud,
            }
        )
    return [records[number] for number in sorted(range(count), key=lambda number: arrivals_ms[number])]


def timestamp(time_ms: int) -> str:
    moment = datetime.datetime(1970, 1, 1) + datetime.timedelta(milliseconds=time_ms)
    return moment.isoformat(timespec="milliseconds") + "Z"


def line(payment: dict[str, Any]) -> str:
    """The key and value of a payment's record, without the label."""
    return f"{payment['card']}\t{json.dumps({name: value for name, value in payment.items() if name != 'fraud'})}"


if __name__ == "__main__":
    for record in labelled(int(sys.argv[1]) if len(sys.argv) > 1 else 10_000):
        print(line(record))
