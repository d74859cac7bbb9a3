"""The address of the filled-in form that carries out a proposal."""

from __future__ import annotations

from datetime import datetime
from urllib.parse import urlencode

from django.urls import reverse

from dashboard.pages.restore.source import MAX_QUERY_CHARS, SourceDisplay, repair_url
from jobs.guide.proposal import Proposal
from jobs.models import Database, PitrServer
from jobs.pitr.servers import name_on_server


def form_url(
    proposal: Proposal, source: Database, server: PitrServer | None, target: Database, *, creates_roles: bool
) -> str:
    query: dict[str, object] = {"database": target.pk, "mode": proposal.mode}
    if creates_roles:
        query["missing_roles"] = "create"
    if proposal.backup is not None:
        if proposal.job == "repair":
            return repair_url(
                proposal.tables, backup=proposal.backup.pk, database=target.pk, until=proposal.period_end
            )
        pages = SourceDisplay(proposal.backup)
        encoded = urlencode(query | {"tables": proposal.tables, "check": 1}, doseq=True)
        if proposal.mode == "existing" and (not proposal.tables or len(encoded) > MAX_QUERY_CHARS):
            return pages.contents if pages.has_contents else f"{pages.restore}?{urlencode(query)}"
        return f"{pages.restore}?{encoded}"
    if proposal.job == "migration" or server is None:
        query = {"source": source.pk, "target": target.pk, "mode": proposal.mode, "check": 1}
        return f"{reverse('admin:jobs_migrationjob_add')}?{urlencode(query)}"
    name = name_on_server(source)
    if proposal.job == "repair":
        moment = {"transaction": proposal.transaction, "at": proposal.time}
        if isinstance(proposal.period_end, datetime):
            moment["until_at"] = proposal.period_end.isoformat()
        else:
            moment["until"] = proposal.period_end
        url = repair_url(proposal.tables, server=server.pk, source_database=name, **moment)
        return "&".join([url, *(urlencode({"column": each}) for each in proposal.columns)])
    query |= {"before": proposal.point.public_id} if proposal.point else {"time": proposal.time}
    query |= {"source_database": name, "check": 1 if proposal.until else ""}
    tables = {"tables": "\n".join(proposal.tables)}
    if proposal.tables and not proposal.point and len(urlencode(tables)) <= MAX_QUERY_CHARS:
        query |= tables
    return f"{reverse('pitr-recover', args=[server.pk])}?{urlencode(query)}"
