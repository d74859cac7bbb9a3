"""An authenticator app, written from RFC 6238 so that it shares no code with pgbr."""

from __future__ import annotations

import base64
import hmac
import time


def code_for(key: str, *, steps: int = 0, now: float | None = None) -> str:
    """Return the code for a key as the setup page shows it, `steps` periods of 30 seconds from now."""
    counter = int(time.time() if now is None else now) // 30 + steps
    digest = hmac.digest(base64.b32decode(key.replace(" ", "")), counter.to_bytes(8), "sha1")
    offset = digest[-1] & 15
    return f"{(int.from_bytes(digest[offset : offset + 4]) & 0x7FFFFFFF) % 10**6:06}"
