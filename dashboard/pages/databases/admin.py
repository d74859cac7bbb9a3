"""Admin for databases: the list, and the tabs of a database's page."""

from __future__ import annotations

from dataclasses import dataclass, field
from functools import partial
from typing import Any

from django.contrib import admin, messages
from django.contrib.admin.views.main import ChangeList
from django.db import transaction
from django.db.models import QuerySet, Sum
from django.forms import ModelForm
from django.http import HttpRequest, HttpResponseBase
from django.shortcuts import redirect
from django.urls import URLPattern, reverse
from django.utils.html import format_html
from django.utils.safestring import SafeString

from dashboard.health.problems import Scope
from dashboard.health.protection import is_only_target, protections
from dashboard.pages.backups.wizard import backup_wizard
from dashboard.pages.common import formats
from dashboard.pages.common.backup_helpers import note_lost_files
from dashboard.pages.common.base import EditableAdmin, current_user
from dashboard.pages.common.bulk_delete import confirm_bulk_delete
from dashboard.pages.common.confirm import Confirmation
from dashboard.pages.common.paging import StableChangeList
from dashboard.pages.common.secret_inputs import clear_secrets
from dashboard.pages.common.views import filter_by_ids, ids_url, render_page, rows_to_test
from dashboard.pages.databases import actions, forms, locks
from dashboard.pages.databases.forms import DatabaseForm
from dashboard.pages.databases.tunnel_fields import TUNNEL_FIELDS
from jobs.access.roles import person_of, visible_to
from jobs.catalog.backup_queries import annotate_backups, good_backups
from jobs.catalog.storages import find_default_storage
from jobs.connections.conninfo import (
    conninfo_for,
    last_check_failure,
    server_facts,
    tunnel_key_line,
    usable_conninfo,
)
from jobs.databases.editing import CERTIFICATES, CONNECTION, DISCOVERY, LIMITS
from jobs.databases.registration import deletion_risks
from jobs.history.bulk_delete import DeletionSelection
from jobs.models import BackupJob, Database, QueuedJob
from jobs.models.base import Queue
from jobs.pitr.setup.connection_changes import (
    collect_notes,
    delete_database,
    needs_action,
    removal_effect,
    save_database,
)
from jobs.queue.history import without_history
from pgbr.crypto.fernet import CannotDecrypt
from pgbr.postgres.client.errors import InvalidConninfo
from pgbr.postgres.dump.scope import scope_of

MAX_RECENT, MAX_LISTED = 5, 20  # The backups on the Summary tab, and on the Backups tab.
TABS = {"overview": "Summary", "backups": "Backups", "schedules": "Schedules", "change": "Settings"}
ADVANCED_FIELDS: list[Any] = ["sslmode", *CERTIFICATES, "client_key", *LIMITS, *DISCOVERY]
VIEW_ONLY_FIELDS: list[Any] = ["name", "server", "sslmode", "storage", "protected", "max_parallel", "watch"]
RETEST_FIELDS = {*CONNECTION, *forms.CONNECTION_FIELDS, *TUNNEL_FIELDS}
TUNNEL_TITLE = "SSH tunnel"


@dataclass(frozen=True)
class DiscoveryState:
    """The result of the last auto-discovery scan of a server, for display.

    It is read from `Database.watched`. Malformed values are omitted.
    """

    found: int = 0
    vanished: list[tuple[str, str]] = field(default_factory=list)
    problems: list[str] = field(default_factory=list)
    new: list[str] = field(default_factory=list)
    left: list[str] = field(default_factory=list)


def discovery_state(database: Database) -> DiscoveryState | None:
    given = database.watched
    if not isinstance(given, dict) or not given:
        return None
    vanished: list[tuple[str, str]] = []
    for pair in formats.listed(given.get("vanished")):
        if isinstance(pair, list) and len(pair) == 2:
            name_in_pgbr, name_on_server = pair
            vanished.append((str(name_in_pgbr), str(name_on_server)))
    return DiscoveryState(
        found=given["found"] if type(given.get("found")) is int else 0,
        vanished=vanished,
        problems=_strings_in(given.get("problems")),
        new=_strings_in(given.get("new")),
        left=_strings_in(given.get("left")),
    )


def _strings_in(value: object) -> list[str]:
    """Return the strings in a JSON list, or an empty list for any other value."""
    return [item for item in formats.listed(value) if isinstance(item, str)]


def server_summary(database: Database) -> SafeString:
    """Return the server's version and size, or a failure badge, for the database list."""
    if failure := last_check_failure(database):
        badge = formats.status("failed", "Connection failed")
        return format_html('<span title="{}">{}</span>', failure.reason, badge)
    facts = server_facts(database)
    version = str(facts.get("version", "")).split(" ")[0]
    size = formats.size(facts.get("size_bytes"))
    words = f"PostgreSQL {version}, {size}" if version else "Connection not tested"
    return format_html('<span class="quiet-text">{}</span>', words)


def _connection_user(database: Database) -> str:
    conninfo = usable_conninfo(database)
    return conninfo.user if conninfo else ""


def _queued_backups(database: Database) -> list[QueuedJob]:
    """Return the queued backups that no worker has started. Started ones appear in the history."""
    jobs = QueuedJob.objects.filter(
        queue=Queue.BACKUP, status="pending", user_id=database.user_id, payload__database_id=str(database.pk)
    )
    return list(without_history(jobs, BackupJob.queue).order_by("run_at")[:MAX_RECENT])


class DatabaseList(StableChangeList):
    def url_for_result(self, result: Any) -> str:
        return reverse("admin:jobs_database_overview", args=[result.pk])


@admin.register(Database)
class DatabaseAdmin(EditableAdmin[Database]):
    change_form_template = "databases/change_form.html"
    change_list_template = "databases/change_list.html"
    form = DatabaseForm
    list_display = ["name", "server", "last_good_backup", "protection", "buttons"]
    search_fields = ["name"]
    actions = ["back_up_now", "test_connections"]
    fieldsets = [
        (None, {"fields": ["name", "url"]}),
        ("Or enter host, user and password", {"fields": forms.CONNECTION_FIELDS, "classes": ["collapse"]}),
        (TUNNEL_TITLE, {"fields": TUNNEL_FIELDS, "classes": ["collapse"]}),
        ("Backups", {"fields": ["storage", "target_only"]}),
        ("Restores", {"fields": ["protected"]}),
        ("Advanced", {"fields": ADVANCED_FIELDS, "classes": ["collapse"]}),
    ]

    def get_queryset(self, request: HttpRequest) -> QuerySet[Database]:
        return annotate_backups(super().get_queryset(request)).annotate(is_target=is_only_target())

    def get_changelist(self, request: HttpRequest, **kwargs: Any) -> type[ChangeList]:
        return DatabaseList

    def detail_url(self, row: Database) -> str:
        return reverse(self.url_name("overview"), args=[row.pk])

    def get_form(
        self, request: HttpRequest, obj: Database | None = None, change: bool = False, **kwargs: Any
    ) -> Any:
        if obj is not None and not self.has_change_permission(request, obj):
            kwargs["form"] = ModelForm
        return super().get_form(request, obj, change, **kwargs)

    def get_fieldsets(self, request: HttpRequest, obj: Database | None = None) -> Any:
        """Return the fieldsets. Users who cannot edit see the server's address but no credentials."""
        if obj is not None and not self.has_change_permission(request, obj):
            return [(None, {"fields": VIEW_ONLY_FIELDS})]
        expanded = {TUNNEL_TITLE: {"fields": TUNNEL_FIELDS}} if obj and obj.ssh else {}
        if obj and (storage := obj.storage or find_default_storage()) and storage.seal_to:
            expanded["Backups"] = {"fields": ["storage", "accept", "target_only"]}
        return [
            (title, expanded.get(str(title), rest)) for title, rest in super().get_fieldsets(request, obj)
        ]

    def save_model(
        self, request: HttpRequest, obj: Database, form: ModelForm[Database], change: bool
    ) -> None:
        assert isinstance(form, DatabaseForm)  # noqa: S101
        with collect_notes() as notes:
            saved = save_database(form.change)
        obj.pk = saved.pk  # Adding can complete an imported database.
        transaction.on_commit(partial(_show_notes, request, notes))
        for note in form.connection_notes:
            self.message_user(request, note)
        if any(name.endswith("_kept") for name in request.POST):
            clear_secrets(request)
        if form.stored_tunnel["ssh"] and not obj.ssh:
            messages.warning(
                request, f"The SSH tunnel was removed. pgbr now connects to {obj.name} directly."
            )
        if form.generates_key:
            notice = f"{obj.name} was saved. Add its public key to the SSH server, then test the connection."
            self.test_after_save(request, partial(messages.warning, request, notice))
        elif RETEST_FIELDS & set(form.changed_data):
            self.test_after_save(request, partial(actions.test_connection, request, saved, saved=True))

    # Columns

    @admin.display(description="server", ordering="name")
    def server(self, database: Database) -> SafeString | str:
        try:
            found = conninfo_for(database)
        except (CannotDecrypt, InvalidConninfo) as error:
            return format_html('<span class="problem">{}</span>', str(error))
        markup = '<span title="{}">{}/{}</span><br>{}'
        return format_html(markup, found.masked(), found.host_label, found.dbname, server_summary(database))

    @admin.display(description="last successful backup", ordering="good_at")
    def last_good_backup(self, database: Any) -> SafeString:
        failed = _failed_run_badge(database)
        if database.good_at is None and database.is_target:
            return format_html('<span class="quiet-text">Only a target</span>{}', failed)
        if database.good_at is None:
            return format_html('<span class="problem">None yet</span>{}', failed)
        url = reverse("admin:jobs_backupjob_change", args=[database.good_id])
        size = formats.size(database.good_size)
        at, scope = formats.when(database.good_at), formats.scope(scope_of(database.good_flags))
        return format_html('<a href="{}">{}</a>, <span>{}</span> {}{}', url, at, size, scope, failed)

    @admin.display(description="protected", ordering="protected")
    def protection(self, database: Database) -> str:
        return "Yes" if database.protected else formats.EMPTY_VALUE

    @admin.display(description="")
    def buttons(self, database: Any) -> SafeString:
        def url(page: str) -> str:
            return reverse(self.url_name(page), args=[database.pk])

        return formats.row_buttons(
            formats.post_button("Back up now", url("back-up-at-once")),
            formats.link_button("Restore …", reverse("restore-guide", args=[database.pk])),
            formats.post_button("Test connection", url("test")),
        )

    # Actions and views

    @admin.action(description="Back up …")
    def back_up_now(self, request: HttpRequest, chosen: QuerySet[Database]) -> HttpResponseBase:
        return redirect(ids_url("admin:jobs_database_backup_many", chosen))

    @admin.action(description="Test connection")
    def test_connections(self, request: HttpRequest, chosen: QuerySet[Database]) -> None:
        for database in rows_to_test(request, chosen.select_related("user")):
            actions.test_connection(request, database, saved=False)

    def get_urls(self) -> list[URLPattern]:
        return [
            self.list_path("backup/", "backup_many", self.backup_many),
            *(self.row_path(tab, partial(self.tab_view, tab), post=False) for tab in TABS if tab != "change"),
            self.row_path("backup", lambda request, row: backup_wizard(self, request, [row]), post=False),
            self.row_path("back-up-at-once", actions.back_up_now),
            self.row_path("restore", actions.restore_newest, post=False),
            self.row_path("test", partial(actions.test_connection, saved=False)),
            self.row_path("dismiss-lock-note", locks.dismiss_note),
            self.row_path("discover", partial(actions.discover_databases, self), post=False),
            self.row_path("wipe", self.delete_backups_view, post=False),
            *super().get_urls(),
        ]

    def backup_many(self, request: HttpRequest) -> HttpResponseBase:
        """Show the backup form for the databases in `?ids=a,b`."""
        databases = filter_by_ids(request, self.get_queryset(request).select_related("user"))
        return backup_wizard(self, request, list(databases))

    def delete_backups_view(self, request: HttpRequest, database: Database) -> HttpResponseBase:
        """Ask for confirmation, then delete all of the database's backups that can be deleted."""
        reason = f"{person_of(current_user(request)).get_username()} deleted all backups of {database.name}."
        chosen = DeletionSelection(backups=BackupJob.objects.filter(database=database, trashed_at=None))
        return confirm_bulk_delete(self, request, chosen, back=self.detail_url(database), reason=reason)

    def tab_view(self, tab: str, request: HttpRequest, row: Database) -> HttpResponseBase:
        context = self.detail_context(request, row, tab) | {"original": row, "subtitle": TABS[tab]}
        if tab == "overview":
            context["protection"] = protections(Scope(current_user(request)), [row.pk])[row.pk]
            context |= locks.lock_context(request, row)
        return render_page(self, request, f"databases/{tab}.html", row.name, **context)

    def detail_context(self, request: HttpRequest, row: Database, tab: str = "change") -> dict[str, Any]:
        backups = BackupJob.objects.filter(database=row, trashed_at=None).order_by("-created_at")
        recent = backups.defer("log", "manifest").prefetch_related("copies__storage")
        recent = recent[: MAX_LISTED if tab == "backups" else MAX_RECENT]
        note_lost_files(recent)
        return {
            "tab": tab,
            "tabs": TABS,
            "refreshes": visible_to(current_user(request), row.refreshed_by.select_related("database")),
            "destination": actions.describe_destination(row),
            "facts": server_facts(row),
            "failure": last_check_failure(row),
            "login": _connection_user(row),
            "public_key": tunnel_key_line(row),
            "seen": discovery_state(row),
            "recent": recent,
            "good_scope": scope_of(getattr(row, "good_flags", None)),
            "waiting": _queued_backups(row),
        }

    def delete_view(self, request: HttpRequest, object_id: str, extra_context: Any = None) -> Any:
        database = self.get_or_404(request, object_id)

        done = f"{database.name} was removed from pgbr. Its backups are kept."
        with collect_notes() as notes:
            plan = _delete_confirmation(database)
            delete = partial(delete_database, accept=request.POST.getlist("accept"))
            response = self.confirm_delete(request, database, plan, done, delete)
        _show_notes(request, notes)
        return response


def _show_notes(request: HttpRequest, notes: list[str]) -> None:
    for note in notes:
        level = messages.WARNING if needs_action(note) else messages.INFO
        messages.add_message(request, level, formats.codes(note))


def _failed_run_badge(database: Any) -> SafeString | str:
    if database.run_status != "failed" or database.run_id == database.good_id:
        return ""
    url = reverse("admin:jobs_backupjob_change", args=[database.run_id])
    return format_html('<br><a href="{}">{}</a>', url, formats.status("failed", "Last backup failed"))


def _delete_confirmation(database: Database) -> Confirmation:
    backups = good_backups(BackupJob.objects.filter(database=database))
    total = formats.size(backups.aggregate(total=Sum("size"))["total"] or 0)
    return Confirmation(
        title=f"Delete the database {database.name} from pgbr",
        word=database.name,
        risks=deletion_risks(database),
        lost=[
            "The saved connection URL, certificates and limits.",
            "Its schedules. No more automatic backups will run.",
            *([f"The {pitr}."] if (pitr := removal_effect(database)) else []),
        ],
        kept=[
            f"Its backups ({backups.count()} successful, {total}) and their history.",
            "The database on the PostgreSQL server, which is not modified.",
        ],
    )
