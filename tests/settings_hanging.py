"""Settings with no-op processors, a short start-up limit, and connections that hang on demand."""

from tests.settings_noop import *  # noqa: F403
from tests.settings_noop import INSTALLED_APPS

INSTALLED_APPS = [*INSTALLED_APPS, "tests.hanging.Hanging"]
