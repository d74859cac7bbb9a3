"""The results of a storage's last test, with advice."""

from __future__ import annotations

from dataclasses import dataclass

from jobs.catalog.storage_types.registry import type_of
from jobs.models import Storage

LOCK = "lock"
LOCKS_WILL_END = "Backups still work, but pgbr cannot keep them locked."
# Each operation's name, its purpose and the consequence of its failure. They are keyed as in
# `Storage.test_result`, in the order in which they are shown.
OPERATIONS = {
    "put": ("write", "store backups", "Backups cannot be stored until this is fixed."),
    "get": (
        "read",
        "restore and download backups",
        "Backups cannot be restored or downloaded until this is fixed.",
    ),
    "list": ("list", "scan the storage", "Backups still work, but scans cannot find orphaned files."),
    "delete": (
        "delete",
        "remove expired backups",
        "Backups still work, but retention and the trash cannot free space.",
    ),
    "extend": (LOCK, "extend object locks", LOCKS_WILL_END),
}
REQUIRED_OPERATIONS = ("put", "get")  # A storage is unusable without these.


@dataclass(frozen=True)
class OperationResult:
    """The result of testing one storage operation.

    `error` and `remedy` are empty if it succeeded. `is_blocking` means that the storage is unusable.
    """

    name: str
    purpose: str
    works: bool
    error: str
    remedy: str
    is_blocking: bool


def operation_results(storage: Storage, *, readable: bool) -> list[OperationResult]:
    """Return the results of a storage's last test, or [] if it was never tested.

    If the storage is unusable, return only the first failure, because the others usually have the same cause.
    Errors and advice are included only if `readable` is true, meaning that the user may see them.
    """
    result = storage.test_result
    if not isinstance(result, dict):
        return []
    found = []
    for key, (name, purpose, consequence) in OPERATIONS.items():
        if name == LOCK and key not in result:  # It is tested only where locks are extended.
            continue
        error = str(result.get(key) or "")
        remedy = f"{consequence} {type_of(storage).advice(storage, name)}".strip()
        found.append(
            OperationResult(
                name=name,
                purpose=purpose,
                works=not error,
                error=error if readable else "",
                remedy=remedy if error and readable else "",
                is_blocking=bool(error) and key in REQUIRED_OPERATIONS,
            )
        )
    return [each for each in found if each.is_blocking][:1] or found
