"""Set-ups whose objects depend on each other in ways that are hard to restore."""

from __future__ import annotations

import pytest

from tests.setups.operations import Commands, run_operations
from tests.setups.row import Setup
from tests.setups.table import SCHEMAS

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("setup", SCHEMAS, ids=str)
def test_schema_with_difficult_dependencies_survives_each_restore_and_migration(
    setup: Setup, commands: Commands
) -> None:
    faults = run_operations(setup, commands)
    assert not faults, faults
