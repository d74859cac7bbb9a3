"""Versions, formats and codecs that take distinct code paths. `make matrix` runs every combination."""

from __future__ import annotations

import pytest

from tests.jobs.restore.cases import SOME, Comparison, Samples
from tests.jobs.restore.conftest import Restores

pytestmark = [pytest.mark.slow, pytest.mark.django_db(transaction=True)]


def test_rows_and_schema_survive_restore_across_versions_formats_and_codecs(
    restores: Restores, samples: Samples
) -> None:
    comparison = Comparison(restores, samples)
    found = {str(case): comparison.run(case).differences for case in SOME}
    assert {case: differences for case, differences in found.items() if differences} == {}
