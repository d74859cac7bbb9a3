"""Settings with no-op processors, a short start-up limit, and connections that hang on demand."""

from pgbr.settings import INSTALLED_APPS
from tests.settings_noop import *  # noqa: F403

INSTALLED_APPS = [*INSTALLED_APPS, "tests.hanging.Hanging"]
