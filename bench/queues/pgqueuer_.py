"""pgqueuer with asyncpg.

It claims jobs and records their results in batches as large as the concurrency of the other queues.
"""

from __future__ import annotations

import asyncio
import os
import signal

import asyncpg
from pgqueuer import PgQueuer
from pgqueuer.models import Job
from pgqueuer.queries import Queries

from bench.queues.wire import CONCURRENCY, URL, body, parse_command, pings


async def connected() -> PgQueuer:
    queuer = PgQueuer.from_asyncpg_connection(await asyncpg.connect(os.environ[URL]))

    @queuer.entrypoint("noop")
    async def noop(_job: Job) -> None:
        body()

    return queuer


async def setup() -> None:
    await Queries((await connected()).connection).install()


async def fill(count: int) -> None:
    queries = Queries((await connected()).connection)
    await queries.enqueue(["noop"] * count, [None] * count, [0] * count)


async def work() -> None:
    queuer = await connected()
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, queuer.shutdown.set)
    await queuer.run(batch_size=CONCURRENCY)


def main() -> None:
    order, count = parse_command()
    if order == "ping":
        with asyncio.Runner() as runner:
            queries = Queries(runner.run(connected()).connection)
            pings(lambda: runner.run(queries.enqueue("noop", None)))
    else:
        asyncio.run({"setup": setup, "work": work, "fill": lambda: fill(count)}[order]())


if __name__ == "__main__":
    main()
