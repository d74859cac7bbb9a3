"""R2 takes parts of one size only: they are planned for the largest that a dump may get."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import pytest

from jobs.models import Storage
from jobs.storage.local.store import LocalStore
from tests.backup.conftest import Backups, Source

pytestmark = pytest.mark.django_db(transaction=True)


@pytest.mark.parametrize(
    ("flags", "times"),
    [
        ({}, 1),
        ({"format": "plain", "compress": "gzip:6"}, 1),
        ({"format": "plain"}, 4),
        ({"compress": "none"}, 4),
    ],
    ids=["custom", "compressed SQL", "SQL", "custom, not compressed"],
)
def test_what_is_not_compressed_may_be_larger_than_on_its_server(
    backups: Backups, shop: Source, folder: Storage, monkeypatch: pytest.MonkeyPatch,
    flags: Mapping[str, Any], times: int,
) -> None:  # fmt: skip
    hints, writer = [], LocalStore.writer

    def recorded(store: LocalStore, key: str, **options: Any) -> Any:
        hints.append(options["size_hint"])
        return writer(store, key, **options)

    monkeypatch.setattr(LocalStore, "writer", recorded)
    row = backups.take(shop.url, flags)
    assert isinstance(row.manifest, dict)
    assert hints == [row.manifest["database"]["bytes"] * times]
