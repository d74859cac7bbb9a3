from __future__ import annotations

import gc

from dashboard.server import memory


def test_what_has_been_loaded_is_no_part_of_later_collections() -> None:
    before = gc.get_freeze_count()
    memory.freeze_heap()
    try:
        assert gc.get_freeze_count() > before + 50_000
        assert len(gc.get_objects()) < 10_000
    finally:
        gc.unfreeze()
