"""Every set-up with the managed preset, with parallel jobs, and as the source of a staging refresh."""

from __future__ import annotations

import pytest

from tests.setups.operations import Commands, run_operations
from tests.setups.row import RECOMMENDED, Operation, Setup
from tests.setups.table import ACCESS, EXTENSIONS, SCHEMAS

pytestmark = pytest.mark.slow

CASES = [
    pytest.param(setup, operation, id=f"{setup}-{operation.value}")
    for setup in (*ACCESS, *SCHEMAS, *EXTENSIONS)
    for operation in Operation
    if operation in RECOMMENDED & setup.operations
]


@pytest.mark.parametrize(("setup", "operation"), CASES)
def test_application_works_after_a_move_or_a_refresh(
    setup: Setup, operation: Operation, commands: Commands
) -> None:
    faults = run_operations(setup, commands, {operation})
    assert not faults, faults
