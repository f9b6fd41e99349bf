"""A Faust worker that sums the numbers in the topic $NAME in a table, and prints each sum to the file `sums`.

It creates the file `ready` when it has restored the table.
"""

import os
import pathlib
from collections.abc import AsyncIterable

import faust

NAME = os.environ["NAME"]

app = faust.App(
    f"{NAME}-app",
    broker=f"kafka://{os.environ['OTTLA_BOOTSTRAP']}",
    store="memory://",
    topic_partitions=1,
    broker_commit_interval=0.2,
    stream_recovery_delay=0.2,
)
table = app.Table("sums", default=int)


async def add(numbers: AsyncIterable[int]) -> None:
    async for number in numbers:
        table["sum"] += number
        with open("sums", "a") as sums:
            print(table["sum"], file=sums)


async def announce() -> None:
    pathlib.Path("ready").touch()


app.agent(app.topic(NAME))(add)
app.task(announce)
app.main()
