"""Versions, formats and codecs that take distinct code paths. `make matrix` runs every combination."""

from __future__ import annotations

import pytest

from tests import servers
from tests.jobs.restore.cases import SOME, Comparison, Samples, into
from tests.jobs.restore.conftest import Restores

pytestmark = [pytest.mark.slow, pytest.mark.django_db(transaction=True)]


def test_rows_and_schema_survive_restore_across_versions_formats_and_codecs(
    restores: Restores, samples: Samples
) -> None:
    comparison = Comparison(restores, samples)
    found = {str(case): comparison.run(case).differences for case in SOME}
    assert {case: differences for case, differences in found.items() if differences} == {}


@pytest.mark.parametrize("major", servers.NEWER_MAJORS)
def test_whole_matrix_passes_on_a_version_that_ci_lacks(restores, samples, settings, major) -> None:
    settings.PGBR_PG_BIN = [*settings.PGBR_PG_BIN, str(servers.toolset(major).bin)]
    comparison = Comparison(restores, samples)
    found = [(str(case), comparison.run(case).differences) for case in into(major)]
    print(f"{len(found)} cases")
    assert [(case, differences) for case, differences in found if differences] == []
