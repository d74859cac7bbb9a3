"""Set-ups whose roles and privileges must survive a restore."""

from __future__ import annotations

import pytest

from tests.setups.operations import Commands, run_operations
from tests.setups.row import Setup
from tests.setups.table import ACCESS

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("setup", ACCESS, ids=str)
def test_application_roles_and_privileges_survive_each_kind_of_restore_and_migration(
    setup: Setup, commands: Commands
) -> None:
    faults = run_operations(setup, commands)
    assert not faults, faults
