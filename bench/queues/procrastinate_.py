"""procrastinate with an async task."""

from __future__ import annotations

import asyncio
import logging
import os

from procrastinate import App, PsycopgConnector, SyncPsycopgConnector

from bench.queues.wire import CONCURRENCY, URL, body, parse_command, pings

# Silence the warning about an app defined in __main__. It does not apply, because the task has an explicit
# name.
logging.getLogger("procrastinate").setLevel(logging.ERROR)
app = App(connector=PsycopgConnector(conninfo=os.environ[URL]))


@app.task(name="noop")
async def noop() -> None:
    body()


async def fill(count: int) -> None:
    async with app.open_async():
        await noop.batch_defer_async(*({} for _ in range(count)))


async def work() -> None:
    async with app.open_async():
        await app.run_worker_async(concurrency=CONCURRENCY)


def main() -> None:
    order, count = parse_command()
    if order == "fill":
        asyncio.run(fill(count))
    elif order == "work":
        asyncio.run(work())
    else:
        with app.replace_connector(SyncPsycopgConnector(conninfo=os.environ[URL])) as sync, sync.open():
            if order == "setup":
                sync.schema_manager.apply_schema()
            else:
                pings(sync.configure_task("noop").defer)


if __name__ == "__main__":
    main()
