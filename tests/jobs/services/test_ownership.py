"""Users cannot act on other users' jobs and databases, and a refused request changes nothing."""

from __future__ import annotations

import uuid
from collections.abc import Callable
from dataclasses import dataclass

import pytest
from django.contrib.auth.models import User

from jobs import services
from jobs.access.secrets import encrypt
from jobs.catalog import download, trash
from jobs.catalog.storages import default_storage
from jobs.connections.conninfo import conninfo_for
from jobs.databases import registration
from jobs.history.rerun import rerun_job
from jobs.models import ActivityEvent, BackupJob, Database, QueuedJob, Storage, TimelineLine
from jobs.services import NotFound, ServiceError
from pgbr.postgres.client.errors import InvalidConninfo, InvalidFlags
from tests.jobs.catalog.conftest import URL, FinishedBackup, keys

pytestmark = pytest.mark.django_db


def catalog_snapshot() -> tuple[object, ...]:
    jobs, backups = (list(model.objects.order_by("id").values()) for model in (QueuedJob, BackupJob))
    return jobs, backups, [model.objects.count() for model in (TimelineLine, ActivityEvent, Database)]


@dataclass(frozen=True)
class Owned:
    """What belongs to the user "ada"."""

    database: Database
    backup: BackupJob
    job: QueuedJob


ATTEMPTS: dict[str, Callable[[User, Owned], object]] = {
    "enqueue": lambda by, of: services.enqueue_backup(of.database, {}, by=by),
    "cancel": lambda by, of: services.cancel_job(of.job.id, by=by),
    "rerun": lambda by, of: rerun_job(of.backup.id, by=by),
    "find": lambda by, of: services.find_database(by, of.database.name),
    "trash": lambda by, of: trash.move_to_trash(of.backup, by=by),
    "delete": lambda by, of: trash.delete_permanently(of.backup, by=by),
    "pin": lambda by, of: trash.set_pinned(of.backup, True, by=by),
}


@pytest.fixture
def owned(database: Database, finished_backup: FinishedBackup) -> Owned:
    job_id = services.enqueue_backup(database, {}, by=database.user)
    return Owned(database, finished_backup(), QueuedJob.objects.get(id=job_id))


@pytest.mark.parametrize("name", ATTEMPTS)
def test_action_on_another_users_object_raises_not_found_and_changes_nothing(
    name: str, owned: Owned, other_user: User
) -> None:
    before, objects = catalog_snapshot(), keys(default_storage())
    with pytest.raises(NotFound):
        ATTEMPTS[name](other_user, owned)
    assert (catalog_snapshot(), keys(default_storage())) == (before, objects)


def test_cancelling_another_users_job_gives_the_same_error_as_a_nonexistent_job(
    owned: Owned, other_user: User
) -> None:
    messages = []
    for job_id in (owned.job.id, uuid.UUID(int=1)):
        with pytest.raises(NotFound) as refused:
            services.cancel_job(job_id, by=other_user)
        messages.append(str(refused.value).replace(str(job_id), "it"))
    assert messages[0] == messages[1]


@pytest.mark.parametrize("who", ["user", "superuser"])
@pytest.mark.parametrize("name", ATTEMPTS)
def test_owner_and_superuser_may_act_on_a_database_its_backups_and_its_jobs(
    name: str, who: str, owned: Owned, request: pytest.FixtureRequest
) -> None:
    before = catalog_snapshot()
    ATTEMPTS[name](request.getfixturevalue(who), owned)
    assert (catalog_snapshot() == before) == (name == "find")


def test_job_queued_by_a_superuser_belongs_to_the_database_owner(
    database: Database, superuser: User, finished_backup: FinishedBackup
) -> None:
    for job_id in (
        services.enqueue_backup(database, {}, by=superuser),
        rerun_job(finished_backup().id, by=superuser),
    ):
        assert QueuedJob.objects.get(id=job_id).user == database.user
    asked = ActivityEvent.objects.filter(action="backup").values_list("username", flat=True)
    assert set(asked) == {superuser.get_username()}


def test_backing_up_to_or_probing_another_users_storage_raises_not_found(
    database: Database, other_user: User, superuser: User
) -> None:
    foreign = Storage.objects.create(user=other_user, name="eve's", kind="folder", folder="/tmp/eve")
    for by in (database.user, superuser):
        with pytest.raises(NotFound, match="eve's"):
            services.enqueue_backup(database, {}, by=by, storage=foreign)
    with pytest.raises(NotFound):
        download.probe_storage(foreign, by=database.user)
    assert QueuedJob.objects.count() == 0


def test_database_names_are_unique_per_user_not_globally(
    database: Database, other_user: User, superuser: User
) -> None:
    with pytest.raises(ServiceError, match="'shop' already exists"):
        registration.register(database.user, "shop", URL, by=database.user)
    theirs = registration.register(other_user, "shop", URL, by=other_user)
    assert services.find_database(other_user, "shop") == theirs
    assert services.find_database(database.user, "shop") == database
    with pytest.raises(NotFound, match="Several users have a database named 'shop'"):
        services.find_database(superuser, "shop")
    own = registration.register(superuser, "shop", URL, by=superuser)
    assert services.find_database(superuser, "shop") == own


def test_unknown_database_name_error_lists_only_the_users_own_databases(
    database: Database, other_user: User
) -> None:
    with pytest.raises(NotFound, match=r"There is no database named 'shpo'\. Available: shop\."):
        services.find_database(database.user, "shpo")
    with pytest.raises(NotFound, match="Available: none yet"):
        services.find_database(other_user, "shop")


def test_a_superuser_is_shown_the_databases_of_all_users(database, superuser):
    with pytest.raises(NotFound, match=r"Available: shop\."):
        services.find_database(superuser, "shpo")


def test_regular_user_cannot_add_a_database_for_others_or_have_a_unix_socket_url(
    user: User, superuser: User
) -> None:
    with pytest.raises(ServiceError, match="Only a pgbr superuser"):
        registration.register(superuser, "mine", "postgresql:///postgres?host=/tmp&user=postgres", by=user)
    with pytest.raises(InvalidConninfo, match="Unix socket"):
        registration.register(user, "mine", "postgresql:///postgres?host=/tmp&user=postgres", by=superuser)
    registration.register(superuser, "mine", "postgresql:///postgres?host=/tmp&user=postgres", by=superuser)
    assert Database.objects.get().user == superuser


def test_backup_with_invalid_dump_options_is_refused_and_queues_nothing(database: Database) -> None:
    with pytest.raises(InvalidFlags, match="requires the directory format"):
        services.enqueue_backup(database, {"jobs": 3}, by=database.user)
    assert catalog_snapshot() == ([], [], [0, 0, 1])


@pytest.mark.parametrize("name", ["", " ", "x" * 101, "tab\there", "line\nbreak"])
def test_blank_overlong_or_unprintable_database_name_is_refused(user: User, name: str) -> None:
    with pytest.raises(ServiceError, match="1 to 100 printable"):
        registration.register(user, name, URL, by=user)


def test_url_of_an_added_database_is_encrypted_at_rest(user: User) -> None:
    database = registration.register(user, "sealed", f" {URL} ", by=user)
    database.refresh_from_db()
    assert "secret" not in str(Database.objects.filter(id=database.id).values())
    assert database.sealed_url != encrypt(URL)  # no two tokens are alike
    assert conninfo_for(database).password == "secret"
