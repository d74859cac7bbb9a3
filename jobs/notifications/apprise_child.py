"""A subprocess, run with `python -m`, that sends one message through Apprise.

It reads {"url", "title", "text"} as JSON from standard input, prints the reason for a failure to standard
output, and exits with status 0 or 1. If the text is empty, it only checks that Apprise recognizes the URL.

The user's URL controls what Apprise does. The process may therefore use the network, but may not reach cloud
metadata services or system sockets, or run other programs.
"""

from __future__ import annotations

import importlib
import json
import logging
import ssl
import sys
from typing import Any
from urllib.parse import parse_qs

from pgbr.util.metadata_guard import resolves_to_metadata

BLOCKED_AUDIT_EVENTS = (
    "subprocess.Popen",
    "os.system",
    "os.exec",
    "os.posix_spawn",
    "os.fork",
    "pty.spawn",
    "syslog.",
)
UNKNOWN_URL_MESSAGE = "Apprise does not recognize this URL. See https://appriseit.com/services/ for formats."
MIN_SPLIT_LENGTH = 2000  # characters, which is Discord's limit


class OperationBlocked(Exception):
    pass


def audit_hook(event: str, arguments: Any) -> None:
    """Block subprocesses, syslog, Unix sockets and metadata addresses.

    As an audit hook, this sees every connection, including one that results from a redirect or a second DNS
    lookup.
    """
    if event.startswith(BLOCKED_AUDIT_EVENTS):
        raise OperationBlocked("pgbr does not allow running programs or using syslog on this host")
    if event == "socket.connect":
        address = arguments[1]
        if not isinstance(address, tuple) or resolves_to_metadata(str(address[0])):
            raise OperationBlocked("pgbr does not allow connections to local sockets or cloud metadata")


def trust_system_cas() -> None:
    """Make HTTPS requests trust the system's CAs and SSL_CERT_FILE, besides the bundle of `requests`.

    REQUESTS_CA_BUNDLE would replace that bundle, so public services would fail with a private CA's file.
    """
    connection: Any = importlib.import_module("urllib3.connection")
    create = connection.create_urllib3_context

    def create_with_system_cas(*args: Any, **kwargs: Any) -> ssl.SSLContext:
        context: ssl.SSLContext = create(*args, **kwargs)
        context.load_default_certs()
        return context

    connection.create_urllib3_context = create_with_system_cas


def split_long_messages(service: Any, url: str) -> None:
    """Make Apprise split a message that exceeds the service's limit, unless the URL sets `overflow`.

    For most services Apprise sends it whole, which Discord and Telegram refuse. Services with small limits
    are left alone, because each piece would be a billed SMS or a pager's incident.
    """
    from apprise.common import OverflowMode

    if "overflow" in parse_qs(url.partition("?")[2].lower()):
        return
    if service.overflow_mode == OverflowMode.UPSTREAM and service.body_maxlen >= MIN_SPLIT_LENGTH:
        service.overflow_mode = OverflowMode.SPLIT


def send_text(service: Any, title: str, text: str) -> bool:
    """Send plain text in the service's own format, and return whether the service accepted it.

    Called directly, Apprise's Telegram plugin would take the text for HTML, and drop what follows a "<".
    """
    from apprise import NotifyFormat

    convert_between = importlib.import_module("apprise.conversion").convert_between  # It has no annotations.
    body_format = service.resolve_format(NotifyFormat.TEXT)
    body = convert_between(NotifyFormat.TEXT, body_format, text)
    if service.title_maxlen <= 0:  # The title becomes part of the body.
        title = convert_between(NotifyFormat.TEXT, body_format, title)
    return bool(service.notify(body=body, title=title, body_format=body_format))


def main() -> int:
    request = json.load(sys.stdin)
    from apprise import Apprise
    from apprise.logger import logger

    lines: list[str] = []
    listener = logging.Handler(logging.WARNING)
    listener.emit = lambda record: lines.append(record.getMessage())  # type: ignore[method-assign]
    logger.addHandler(listener)
    trust_system_cas()
    sys.addaudithook(audit_hook)
    service = Apprise.instantiate(request["url"])
    if service is None:
        print(UNKNOWN_URL_MESSAGE)
        return 1
    if not request["text"]:
        return 0
    try:
        split_long_messages(service, request["url"])
        sent = send_text(service, request["title"], request["text"])
    except Exception as error:  # noqa: BLE001  # reported to the parent process
        lines.append(str(error) or type(error).__name__)
        sent = False
    print(" ".join(lines)[:1000] or "The service did not accept the message.")
    return 0 if sent else 1


if __name__ == "__main__":
    sys.exit(main())
