"""Stand-ins for the source's locales, without which a recovered database accepts no connections.

A stand-in sorts differently, so index lookups in such a database are wrong. Sequential scans, and therefore
dumps, return every row. Only glibc needs stand-ins, and finds them through LOCPATH.
"""

from __future__ import annotations

import os
import re
import subprocess
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path

BUILT_IN = frozenset({"C", "POSIX"})
NAME = re.compile(r"\w[\w-]*(?:\.(?P<codeset>[\w-]+))?(?:@\w+)?", re.ASCII)
C_UTF8 = (Path("/usr/lib/locale/C.utf8"), Path("/usr/lib/locale/C.UTF-8"))
ISO_8859 = re.compile(r"ISO-?8859-?(\d+)")
RUN_SECONDS = 60


def is_available(name: str) -> bool:
    """Return whether this host has a locale, or has no way to tell."""
    result = None if name in BUILT_IN else _run(["locale", "charmap"], LC_ALL=name)
    return result is None or not result.stderr


def create_stand_ins(names: Iterable[str], folder: Path) -> None:
    """Create the named locales in `folder`, as far as possible. PostgreSQL reports those that it misses."""
    folder.mkdir(exist_ok=True)
    folder.chmod(0o755)
    for name in set(names) - BUILT_IN:
        found = NAME.fullmatch(name)
        if found is None or os.path.lexists(folder / name):
            continue
        codeset = (found["codeset"] or "UTF-8").upper()
        # Minimal images have this locale, but not the sources that localedef needs.
        ready = next(filter(Path.is_dir, C_UTF8), None)
        if ready and codeset in ("UTF-8", "UTF8"):
            (folder / name).symlink_to(ready)
        else:
            charmap = ISO_8859.sub(r"ISO-8859-\1", codeset.replace("UTF8", "UTF-8"))
            _run(["localedef", "--force", "--inputfile=POSIX", f"--charmap={charmap}", str(folder / name)])


def _run(argv: list[str], **variables: str) -> subprocess.CompletedProcess[bytes] | None:
    with suppress(OSError, ValueError, subprocess.TimeoutExpired):
        environment = {"PATH": os.environ.get("PATH", os.defpath), **variables}
        return subprocess.run(
            argv, env=environment, capture_output=True, timeout=RUN_SECONDS, umask=0o022, check=False
        )
    return None
