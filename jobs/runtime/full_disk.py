"""Recognize and describe a full disk under the worker's temporary directory."""

from __future__ import annotations

import errno
import os
import re
import shutil

from django.conf import settings

from pgbr.postgres.client.server_errors import exception_chain

NO_SPACE = re.compile(f"{os.strerror(errno.ENOSPC)}|{os.strerror(errno.EDQUOT)}")
# A program removes the file that it could not finish, such as a WAL segment, and initdb removes all of them.
NEARLY_FULL_BYTES = 128 * 2**20
SETTING = "To use another disk, change PGBR_HOME."


def message(reason: object = os.strerror(errno.ENOSPC)) -> str:
    """Return the text for a temporary directory that cannot be written to."""
    return (
        f"The temporary directory {settings.SCRATCH_FOLDER} cannot be used: {reason}. Check that it has free "
        f"space and is owned by the account that runs the worker. {SETTING}"
    )


def is_cause_of(error: BaseException) -> bool:
    """Return whether an error, or its program's log, reports a full disk, and this disk is nearly full."""
    texts = (f"{each} {getattr(each, 'log', '')}" for each in exception_chain(error))
    return any(map(NO_SPACE.search, texts)) and is_nearly_full()


def is_nearly_full() -> bool:
    folder = settings.SCRATCH_FOLDER
    return os.path.isdir(folder) and shutil.disk_usage(folder).free < NEARLY_FULL_BYTES
