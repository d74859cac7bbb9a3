"""The whole restore matrix on the versions that CI cannot download."""

from __future__ import annotations

import pytest

from tests import servers
from tests.jobs.restore.cases import Comparison, into

pytestmark = [pytest.mark.slow, pytest.mark.django_db(transaction=True)]


@pytest.mark.parametrize("major", servers.NEWER_MAJORS)
def test_whole_matrix_passes_on_a_version_that_ci_lacks(restores, samples, settings, major) -> None:
    settings.PGBR_PG_BIN = [*settings.PGBR_PG_BIN, str(servers.toolset(major).bin)]
    comparison = Comparison(restores, samples)
    found = [(str(case), comparison.run(case).differences) for case in into(major)]
    print(f"{len(found)} cases")
    assert [(case, differences) for case, differences in found if differences] == []
