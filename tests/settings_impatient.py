"""Settings with no-op processors and short waits for the metadata database."""

from tests.settings_noop import *  # noqa: F403
from tests.settings_noop import INSTALLED_APPS

INSTALLED_APPS = [*INSTALLED_APPS, "tests.impatient.Impatient"]
