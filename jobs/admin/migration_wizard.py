"""The wizard for migrating a database to another server."""

from __future__ import annotations

from typing import Any
from uuid import UUID

from django.http import HttpResponseBase
from django.utils import timezone

from jobs.admin import typed_secrets
from jobs.admin.migration_forms import (
    NOT_HERE,
    STAGED,
    STREAM,
    DumpOptions,
    MigrationTarget,
    SourceForm,
)
from jobs.admin.option_form import initial_values
from jobs.admin.restore_flow import Flow, Forms, Initial, counted_tables, queued
from jobs.admin.restore_forms import RestoreOptions
from jobs.admin.restore_source import restored_in_words
from jobs.crypto import CannotDecrypt
from jobs.models import Database, MigrationJob
from jobs.pgtools.conninfo import Conninfo
from jobs.pgtools.flags import FIELDS
from jobs.pgtools.restore_flags import RestoreFlags
from jobs.pgtools.restore_options import MIGRATION_FIELDS
from jobs.pgtools.scope import scope_of
from jobs.restoring import Check, MigrationOrder, check_migration, enqueue_migration, naming
from jobs.secrets import unseal
from jobs.services import visible_to
from jobs.targets import conninfo_for, parse

OFFERED = frozenset(field.name for field in MIGRATION_FIELDS)


class MigrationFlow(Flow):
    template = "migration/wizard.html"

    def make(self, data: Any = None, initial: Initial | None = None) -> Forms:
        values = initial or {}
        return {
            "source": SourceForm(self.request, data, prefix="source", initial=values.get("source")),
            "target": MigrationTarget(self.request, data, prefix="target", initial=values.get("target")),
            "options": RestoreOptions(data, initial=values.get("options"), only=OFFERED),
            "dump": DumpOptions(data, prefix="dump", initial=values.get("dump")),
        }

    def initial(self) -> Initial:
        """Return initial values from `?like=<migration id>`, or from `?source=` and `?target=` ids."""
        earlier = self._earlier()
        if earlier is not None:
            return self._like(earlier)
        return {side: {"database": self.request.GET.get(side)} for side in ("source", "target")}

    def order(self, forms: Forms) -> MigrationOrder:
        source, target = forms["source"].cleaned_data["end"], forms["target"].cleaned_data
        end = target["end"]
        return MigrationOrder(
            source=source,
            target=end,
            mode=target["mode"],
            target_name=target["name"] or self._named(source, end, target["mode"]),
            dump_flags=forms["dump"].cleaned_data["given"],
            restore_flags=forms["options"].cleaned_data["given"],
            staged=target["way"] == STAGED,
        )

    def look(self, order: MigrationOrder) -> Check:
        return check_migration(order, by=self.by)

    def enqueue(self, order: MigrationOrder) -> HttpResponseBase:
        job_id = enqueue_migration(order, by=self.by)
        typed_secrets.forget(self.request)
        return queued(self.request, "migration", f"into {order.target_name}", "migrationjob", job_id)

    def held(self, order: MigrationOrder, check: Check) -> list[tuple[str, str]]:
        source = self._conninfo(order.source)
        version = check.contents.server_version
        words = RestoreFlags.from_dict(order.restore_flags).in_words()
        return [
            ("Database", source.dbname),
            ("Server", f"{source.host_label}, PostgreSQL {version}" if version else source.host_label),
            ("Tables", counted_tables(check)),
            ("Restores", words or restored_in_words(scope_of(order.dump_flags))),
        ]

    def signed(self, order: MigrationOrder) -> dict[str, Any]:
        return {
            "ends": [_identity(order.source), _identity(order.target)],
            "mode": order.mode,
            "name": order.target_name,
            "flags": [dict(order.dump_flags), dict(order.restore_flags)],
            "staged": order.staged,
        }

    def context(self, forms: Forms) -> dict[str, Any]:
        return {"title": "Migrate a database", "preset": self._options(forms).preset, "has_presets": True}

    def _named(self, source: Database | str, target: Database | str, mode: str) -> str:
        """Return the default target name.

        For a new database this is the source's name, or a dated variant if that is taken. Otherwise it is the
        database of the target connection.
        """
        if mode != "new":
            return self._conninfo(target).dbname
        base = self._conninfo(source).dbname
        taken = naming.names_at(target, by=self.by)
        return base if base not in taken else naming.free(naming.dated(base, timezone.localtime()), taken)

    def _conninfo(self, end: Database | str) -> Conninfo:
        return conninfo_for(end) if isinstance(end, Database) else parse(end, owner=self.by)

    def _like(self, earlier: MigrationJob) -> Initial:
        flags = earlier.flags if isinstance(earlier.flags, dict) else {}
        dump, restore = (
            part if isinstance(part, dict) else {} for part in map(flags.get, ("dump", "restore"))
        )
        dump = {name: value for name, value in dump.items() if name not in NOT_HERE}
        way = STAGED if flags.get("staged") else STREAM
        target = {"mode": earlier.mode, "name": earlier.target_name, "way": way}
        return {
            "source": self._end(earlier.source_database_id, earlier.source_sealed_url),
            "target": self._end(earlier.target_database_id, earlier.target_sealed_url) | target,
            "options": initial_values(MIGRATION_FIELDS, restore),
            "dump": initial_values(FIELDS, dump),
        }

    def _end(self, database_id: UUID | None, sealed: str) -> dict[str, Any]:
        """Return initial values for one end of an earlier migration. A URL goes into the session only."""
        if database_id is not None or not sealed:
            return {"database": database_id}
        try:
            url = unseal(sealed, "The URL of the earlier migration")
        except CannotDecrypt:
            return {}
        return {"kept": typed_secrets.keep(self.request, url)}

    def _earlier(self) -> MigrationJob | None:
        try:
            like = UUID(self.request.GET.get("like", ""))
        except ValueError:
            return None
        return visible_to(self.by, MigrationJob.objects.filter(pk=like)).first()


def _identity(end: Database | str) -> str:
    """Return the database's id or the URL. It is used only in a signature, which does not reveal it."""
    return str(end.pk) if isinstance(end, Database) else end
