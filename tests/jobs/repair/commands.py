"""Repairs of a streamed database, driven through the command.

With FORCE_REPLAY=1, every revert gets `--replay`. `make repairs` checks keys and sets that way too.
"""

import os
from dataclasses import dataclass
from typing import Any

import pytest

from jobs.metadata.connections import close_shared_connection
from jobs.models import RestoreJob
from tests.dashboard.management.conftest import Call
from tests.jobs.pitr.recovering import run_queued
from tests.jobs.repair.streamed import Streamed


@dataclass
class Repairs:
    shop: Streamed
    call: Call

    def start(self, statements: str) -> Streamed:
        self.shop.run(statements)
        self.shop.back_up()
        return self.shop

    def enqueue(self, *options: object) -> Any:
        self.shop.store()
        if os.environ.get("FORCE_REPLAY") and any(str(one).startswith("--transaction") for one in options):
            options += ("--replay",)
        return self.call("enqueue_repair", "shop", "--yes", "--json", *map(str, options))

    def attempt(self, *options: object) -> RestoreJob:
        said = self.enqueue(*options)
        assert said.code == 0, said.err
        return run_queued()

    def repair(self, *options: object) -> RestoreJob:
        row = self.attempt(*options)
        assert row.status == "completed", row.error
        return row


@pytest.fixture
def repairs(transactional_db, source, superuser, tmp_path, call):
    yield Repairs(Streamed(source, superuser, tmp_path), call)
    close_shared_connection()


def each(*transactions: object) -> list[str]:
    return [f"--transaction={transaction}" for transaction in transactions]
