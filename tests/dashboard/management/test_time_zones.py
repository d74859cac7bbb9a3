"""A command refuses a time that may be meant in UTC or in the shell's time zone."""

import re
import subprocess
import sys
from datetime import UTC, datetime
from zoneinfo import ZoneInfo

import pytest

from dashboard.management.arguments import read_time
from jobs.models import QueuedJob, RestoreJob
from tests.jobs.services.test_interfaces_agree import dump as dump
from tests.jobs.services.test_interfaces_agree import placeholders as placeholders
from tests.jobs.services.test_interfaces_agree import server as server
from tests.workers import CHECKOUT, process_environment

NEW_YORK = ZoneInfo("America/New_York")
TIME = "2026-03-01 14:30"
READINGS = '"2026-03-01 14:30:00-05:00" for your local time, or "2026-03-01 14:30:00 UTC" for UTC'


@pytest.mark.usefixtures("placeholders")
@pytest.mark.parametrize(
    "command",
    [
        "enqueue_recovery shop --into shop --as copy --at",
        "enqueue_repair shop --table orders --preview --at",
        "enqueue_repair shop --table orders --preview --from latest --until",
        "recover_server shop --to unused --at",
        "row_history shop --table orders --since",
        "row_history shop --table orders --until",
        "list_transactions shop --since",
        "list_transactions shop --until",
        "list_recovery_points shop --since",
        "import_storage backups --as-of",
        "report --since",
        "report --until",
    ],
)
def test_every_option_refuses_a_time_without_a_zone(call, settings, command):
    settings.SHELL_TIME_ZONE = NEW_YORK
    refused = call(*command.split(), TIME)
    assert refused.code == 2
    assert READINGS in refused.err
    assert not QueuedJob.objects.exists()


def test_each_offered_reading_is_accepted_as_that_moment(call, settings, placeholders):
    settings.SHELL_TIME_ZONE = NEW_YORK
    moment = datetime.fromisoformat(placeholders["$recent"]).replace(tzinfo=None)
    recover = "enqueue_recovery", "shop", "--into=shop", "--as=copy", "--at"
    _, *readings = re.findall('"(.*?)"', call(*recover, str(moment)).err)

    for reading, zone in zip(readings, (NEW_YORK, UTC), strict=True):
        job = RestoreJob.objects.get(id=call(*recover, reading, "--json").objects[0]["id"])
        assert datetime.fromisoformat(job.recovery["at"]) == moment.replace(tzinfo=zone)


@pytest.mark.parametrize("text", ["now", "5 minutes ago", "14:30 UTC", "14:30 Europe/Berlin", f"{TIME}:00Z"])
def test_unambiguous_time_means_the_same_in_any_shell(settings, text):
    expected = read_time(text, str)
    settings.SHELL_TIME_ZONE = NEW_YORK
    assert abs(read_time(text, str) - expected).total_seconds() < 60


@pytest.mark.slow
@pytest.mark.django_db(transaction=True)
@pytest.mark.usefixtures("superuser")
@pytest.mark.parametrize(
    ("zone", "code"), [("America/New_York", 2), (":America/New_York", 2), ("EST5", 2), ("UTC", 0), ("", 0)]
)
def test_the_zone_comes_from_the_shell_and_applies_to_dates(zone, code):
    argv = [sys.executable, "manage.py", "report", "--since", "2026-03-01"]
    environment = process_environment(TZ=zone)
    done = subprocess.run(argv, cwd=CHECKOUT, env=environment, capture_output=True, text=True, check=False)
    assert done.returncode == code, done.stderr
    assert ("2026-03-01 00:00:00-05:00" in done.stderr) is (code == 2)


def test_a_date_with_a_zone_is_that_whole_day(superuser, call, settings):
    settings.SHELL_TIME_ZONE = ZoneInfo("America/New_York")

    said = call("report", "--since=2026-12-01 UTC", "--until=2026-12-01 Europe/Berlin", "--json")

    assert "2026-12-01T00:00:00" in said.out
    assert "2026-12-01T22:59:59" in said.out
