"""Set-ups that need an extension or a locale."""

from __future__ import annotations

import pytest

from tests.setups.operations import Commands, run_operations
from tests.setups.row import Setup
from tests.setups.table import EXTENSIONS

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("setup", EXTENSIONS, ids=str)
def test_database_with_an_extension_or_locale_survives_each_restore_and_migration(
    setup: Setup, commands: Commands
) -> None:
    faults = run_operations(setup, commands)
    assert not faults, faults
