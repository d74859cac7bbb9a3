from __future__ import annotations

import gc

from dashboard.server import memory


def test_freeze_heap_excludes_loaded_objects_from_garbage_collection() -> None:
    before = gc.get_freeze_count()
    memory.freeze_heap()
    try:
        assert gc.get_freeze_count() > before + 50_000
        assert len(gc.get_objects()) < 10_000
    finally:
        gc.unfreeze()
