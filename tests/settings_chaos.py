"""The short-delay settings, with a separate scratch directory per worker to simulate separate hosts."""

import os
from pathlib import Path

from tests.settings_hasty import *  # noqa: F403
from tests.settings_hasty import INSTALLED_APPS

SCRATCH_FOLDER = Path(os.environ["CHAOS_SCRATCH"])
INSTALLED_APPS = [*INSTALLED_APPS, "tests.chaos.haste.Haste"]
