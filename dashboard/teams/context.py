"""The account that a browser's request acts as: the person's own, or that of one of their teams.

The session holds the current team, but all tabs share the session. So every form and script also sends the id
of the account that its page showed, and that id wins. Membership is read on every request.
"""

from __future__ import annotations

from datetime import timedelta
from functools import cached_property
from typing import Any
from uuid import UUID

from django.apps import apps
from django.conf import settings
from django.contrib import messages
from django.contrib.auth import logout
from django.contrib.auth.models import User
from django.core.exceptions import ValidationError
from django.http import HttpRequest, HttpResponseBase, HttpResponseRedirect
from django.shortcuts import render
from django.utils.dateparse import parse_datetime

from dashboard.accounts.bearer import json_error
from dashboard.accounts.ownership_transfer import owns_anything
from dashboard.accounts.permissions import PROBE_VIEWS, SAFE_METHODS, is_personal
from dashboard.accounts.sessions import LOGIN_INFO_KEY
from dashboard.middleware import Middleware
from jobs.access import teams
from jobs.access.roles import token_of
from jobs.errors import NotFound
from jobs.models import BackupJob, Database, MigrationJob, QueuedJob, RestoreJob
from jobs.models.team import Team

SESSION_KEY = "account"
ACCOUNT_HEADER = "X-Pgbr-Account"
ACCOUNT_FIELD = "_account"  # `dashboard.templatetags.acting` adds it to every form.
NO_ACCESS = "This page belongs to a team that you are no longer a member of. Nothing was changed."
JOB_MODELS = (QueuedJob, BackupJob, RestoreJob, MigrationJob)  # A job has the same id in all of them.
# By URL parameter: the models that it can identify. Admin URLs name their model instead.
PARAMETER_MODELS = {"database_id": (Database,), "backup_id": JOB_MODELS, "job_id": JOB_MODELS}


class TeamContext:
    """A person's teams and the one that their request is in. It is available as `request.team_context`."""

    def __init__(self, request: HttpRequest, person: User) -> None:
        self._request = request
        self.person = person
        self.team: Team | None = None
        self.switch_on_redirect = False

    @cached_property
    def teams(self) -> list[Team]:
        return list(teams.visible_teams(self.person))

    def enter(self, account_id: object) -> bool:
        """Choose the account for this request. Return False, and change nothing, if the person may not."""
        if str(account_id) == str(self.person.pk):
            self.team = None
            return True
        found = next((team for team in self.teams if str(team.account_id) == str(account_id)), None)
        self.team = found or self.team
        return found is not None

    def enter_current(self) -> bool:
        """Choose the session's account. Return False if the person has lost access to it."""
        stored = self._request.session.get(SESSION_KEY)
        if stored is not None and self.enter(stored):
            return True
        # A superuser's own dashboard shows everything, so it is never the empty one.
        may_land = not self.person.is_superuser and bool(self.teams)
        if may_land and not owns_anything(self.person):
            self.team = self.teams[0]
        if may_land or stored is not None:
            self.remember()
        return stored is None

    def follow(self, owner_id: int) -> bool:
        """Choose an account in which an object of this owner is visible. Return whether that is a change."""
        before = self.team
        if self.person.is_superuser and before is None:
            return False
        if not self.enter(owner_id) and self.person.is_superuser:
            self.team = None
        return self.team != before

    def remember(self) -> None:
        """Make the chosen account the session's current one."""
        session = self._request.session
        account_id = self.person.pk if self.team is None else self.team.account_id
        if session.get(SESSION_KEY) != account_id:
            session[SESSION_KEY] = account_id
            # Saving a session would otherwise restart its lifetime.
            if began := parse_datetime(session.get(LOGIN_INFO_KEY, {}).get("at", "")):
                session.set_expiry(began + timedelta(seconds=settings.SESSION_COOKIE_AGE))

    def announce(self) -> None:
        place = "your personal account" if self.team is None else f"the team {self.team.name}"
        messages.info(self._request, f"You switched to {place}.")


class TeamMiddleware(Middleware):
    """Middleware that replaces `request.user` with the account of the team that the request acts in.

    It must come before RoleMiddleware.
    """

    def __call__(self, request: HttpRequest) -> HttpResponseBase:
        response = self._get_response(request)
        context: TeamContext | None = getattr(request, "team_context", None)
        if context and context.switch_on_redirect and isinstance(response, HttpResponseRedirect):
            context.remember()  # The next page shows the result of the form.
        return response

    def process_view(self, request: HttpRequest, *_: Any) -> HttpResponseBase | None:
        match, person = request.resolver_match, request.user
        if match is None or match.view_name in PROBE_VIEWS:
            return None
        if not isinstance(person, User) or token_of(person) is not None:
            return None
        if teams.is_team_account(person):
            logout(request)
            return None
        context = request.team_context = TeamContext(request, person)  # type: ignore[attr-defined]
        if is_personal(request):
            context.enter_current()  # Only for the header.
            return None
        if not _choose_account(request, context):
            return no_access(request)
        if context.team is not None:
            try:
                request.user = teams.acting_in(person, context.team)
            except NotFound:  # The member was removed just now.
                return no_access(request)
        return None


def no_access(request: HttpRequest) -> HttpResponseBase:
    if request.path_info.startswith("/api/"):
        return json_error(request, 403, "forbidden", NO_ACCESS)
    return render(request, "teams/no_access.html", {"reason": NO_ACCESS}, status=403)


def _choose_account(request: HttpRequest, context: TeamContext) -> bool:
    """Choose the request's account. Return False if it was meant for one that the person cannot use."""
    if (shown := _shown_account(request)) is not None:
        is_other = shown != str(request.session.get(SESSION_KEY, context.person.pk))
        context.switch_on_redirect = is_other and request.method not in SAFE_METHODS
        return context.enter(shown)
    is_current = context.enter_current()
    if request.method not in SAFE_METHODS:
        return is_current
    is_page = not request.path_info.startswith("/api/")
    if not is_current and is_page:
        messages.warning(request, "You are no longer a member of the team that you were working in.")
    owner_id = _owner_of_subject(request) if context.teams else None
    if owner_id is not None and context.follow(owner_id) and is_page:
        context.remember()
        context.announce()
    return True


def _shown_account(request: HttpRequest) -> str | None:
    """Return the id of the account whose page sent the request, if the request says so."""
    if shown := request.headers.get(ACCOUNT_HEADER):
        return shown
    if request.path_info.startswith("/api/"):
        # EventSource cannot send headers, and reading `request.POST` would consume an upload.
        return request.GET.get(ACCOUNT_FIELD)
    return request.POST.get(ACCOUNT_FIELD)


def _owner_of_subject(request: HttpRequest) -> int | None:
    """Return the id of the account that owns the object in the request's path, if there is one."""
    match = request.resolver_match
    assert match is not None  # noqa: S101
    for parameter, value in match.kwargs.items():
        models = _admin_models(match.url_name or "") if parameter == "object_id" else ()
        for model in PARAMETER_MODELS.get(parameter, models):
            column = "owner_id" if hasattr(model, "owner_id") else "user_id"
            try:
                rows = model._base_manager.filter(pk=value) if hasattr(model, column) else None
            except ValidationError, ValueError:
                return None
            if rows is not None and (found := rows.values_list(column, flat=True).first()):
                return int(found)
    return None


def _admin_models(url_name: str) -> tuple[Any, ...]:
    """Return the models to search for an admin URL name such as "jobs_backupjob_change"."""
    try:
        model = apps.get_model(".".join(url_name.split("_")[:2]))
    except LookupError, ValueError:
        return ()
    return (model, *(each for each in JOB_MODELS if each is not model)) if model in JOB_MODELS else (model,)


def switch_to_owner(request: HttpRequest, database_id: UUID) -> bool:
    """Make a database's account the session's current one, if the person may. Return whether it changed."""
    context: TeamContext | None = getattr(request, "team_context", None)
    owner_id = Database.objects.filter(pk=database_id).values_list("user_id", flat=True).first()
    if context is None or owner_id in (None, request.user.pk) or not context.enter(owner_id):
        return False
    context.remember()
    context.announce()
    return True
