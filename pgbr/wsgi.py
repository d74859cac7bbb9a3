"""The WSGI application that gunicorn serves (pgbr.gunicorn_config starts the embedded database first)."""

import os
import re
from collections.abc import Callable, Iterable
from importlib import import_module
from inspect import getmembers
from typing import Any

from django.conf import settings
from django.core.wsgi import get_wsgi_application

os.environ.setdefault("DJANGO_SETTINGS_MODULE", "pgbr.settings")

_django = get_wsgi_application()
import_module(settings.ROOT_URLCONF)  # Load the admin now, so that a broken one fails at start-up.
# Load the deferred services too. After an upgrade, their files would no longer match the running code.
getmembers(import_module("jobs.services"))
import dashboard.wiring.handlers  # noqa: E402, F401

CHARSET = re.compile(r";\s*charset\s*=\s*(\"[^\"]*\"|[^;]*)", re.IGNORECASE)


def application(environ: dict[str, Any], start_response: Callable[..., Any]) -> Iterable[bytes]:
    """Call Django without BASE_URL's path, and without a charset in the request's Content-Type.

    That path is optional, because some proxies remove it and probes do not know it.

    Forms are always submitted in UTF-8, the encoding of pgbr's pages. Django accepts any codec name that
    Python knows, and fails on those that are not text encodings.
    """
    if kind := environ.get("CONTENT_TYPE"):
        environ["CONTENT_TYPE"] = CHARSET.sub("", kind)
    base = settings.BASE_PATH.encode().decode("latin-1")  # as WSGI represents paths
    if base and f"{environ['PATH_INFO']}/".startswith(f"{base}/"):
        environ["PATH_INFO"] = environ["PATH_INFO"].removeprefix(base)
    return _django(environ, start_response)
