"""Files that are verified during the unpacking are held to the manifest like all others."""

import pytest

from jobs.pitr.recovery import replay
from jobs.pitr.recovery.target import RecoveryTarget, plan_route
from jobs.pitr.recovery.verification import Verifier
from jobs.runtime import scratch
from jobs.runtime.control import JobControl
from jobs.runtime.interface import JobFailed
from tests.jobs.migrate.moves import before
from tests.jobs.repair.ordering import source as source
from tests.jobs.repair.ordering import streamed as streamed

pytestmark = pytest.mark.slow


def test_changed_missing_and_extra_files_are_found(streamed, monkeypatch):
    monkeypatch.setattr(replay, "LARGE_FILE_BYTES", 500_000)
    route = plan_route(RecoveryTarget(streamed.server, streamed.store()))

    def unpack(step=None, damage=None):
        control, progress = JobControl(), replay.Progress()
        with (
            monkeypatch.context() as patch,
            scratch.make_temporary_directory("test") as folder,
            replay.empty_server(route, folder, control, progress, None) as server,
        ):
            if step:
                before(patch, Verifier, step, lambda _, *name: damage(server.data.joinpath(*name)))
            replay.unpack_verified(server, route, progress, control)

    def overwrite(path):
        with path.open("r+b") as file:
            file.write(b"x")

    unpack()
    faults = [
        ("verify_early", overwrite, 'checksum mismatch for file "base/'),
        ("verify_rest", lambda data: overwrite(data / "PG_VERSION"), "checksum mismatch"),
        ("verify_rest", lambda data: (data / "PG_VERSION").unlink(), "not on disk"),
        ("verify_rest", lambda data: (data / "base/1/1255.1").touch(), "not in the manifest"),
    ]
    for step, damage, reason in faults:
        with pytest.raises(JobFailed, match=reason):
            unpack(step, damage)
