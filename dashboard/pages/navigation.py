"""The site's navigation: seven sections, the pages in each, and which of them a request belongs to."""

from __future__ import annotations

from dataclasses import dataclass

from django.contrib.auth.models import User
from django.http import HttpRequest
from django.urls import reverse

from dashboard.accounts.permissions import CHANGELIST_SUFFIX, PITR_VIEWS, may_open


@dataclass(frozen=True)
class Page:
    """A page that the navigation links to.

    `view` is its URL name. `related` names other views that belong to it. A model's list page needs no such
    entries for the model's own views. `description` is shown on the Settings page.
    """

    label: str
    view: str
    description: str = ""
    related: tuple[str, ...] = ()

    @property
    def url(self) -> str:
        return reverse(self.view)

    def has_model_view(self, view: str) -> bool:
        """Return whether this is a model's list page and `view` is one of that model's admin views."""
        prefix = self.view.removesuffix(CHANGELIST_SUFFIX)
        return prefix != self.view and view.startswith(f"{prefix}_")


def _model_list(label: str, model: str, description: str = "") -> Page:
    return Page(label, f"admin:{model}{CHANGELIST_SUFFIX}", description)


# Each section's own page, and the pages in its sub-navigation.
SECTIONS: dict[Page, tuple[Page, ...]] = {
    Page("Overview", "admin:index", related=("days", "day")): (),
    Page(
        "Databases",
        "admin:jobs_database_changelist",
        related=("move-database", "restore-guide", "restore-clones", "history-new"),
    ): (),
    _model_list("Backups", "jobs_backupjob"): (
        _model_list("Uploads", "jobs_upload"),
        Page("Point-in-time recovery", "pitr-list", related=PITR_VIEWS),
    ),
    _model_list("Schedules", "schedules_schedule"): (),
    # Starting a job opens its queue entry, so that page belongs here rather than in Settings.
    Page("Jobs", "job-list", related=("start-restore", "admin:jobs_queuedjob_change")): (
        Page("Restores", "admin:jobs_restorejob_changelist", related=("repair-new", "repair-apply")),
        _model_list("Migrations", "jobs_migrationjob"),
        Page("Report", "report"),
    ),
    _model_list("Activity", "jobs_activityevent"): (),
    Page("Settings", "settings"): (
        _model_list(
            "Storages", "jobs_storage",
            "The directories, buckets and servers that hold your backups, and their encryption.",
        ),
        _model_list(
            "Notifications", "jobs_notificationtarget",
            "Email, chat and webhook channels that report failed jobs and other problems.",
        ),
        _model_list("Users", "auth_user", "User accounts, roles and one-time login links."),
        Page("Teams", "teams", "Shared databases, and who works on them.", ("team", "delete-team")),
        Page("API tokens", "tokens", "Credentials for scripts that use the HTTP API."),
        _model_list("Workers", "jobs_workerprocess", "The processes that run jobs, and their status."),
        _model_list("Queue", "jobs_queuedjob", "The workers' job queue. It shows why a job is delayed."),
    ),
}  # fmt: skip
# These are reached through the username in the header and belong to no section.
ACCOUNT_VIEWS = frozenset(
    {"account", "2fa", "admin:password_change", "admin:password_change_done", "wipe-my-data"}
)


@dataclass(frozen=True)
class Navigation:
    """The navigation for one request.

    `section` is the current top-level item, and `page` is the list that the view belongs to, which may be the
    section itself. Both are None outside the sections. `subpages` are those that the user may open.
    """

    view: str
    section: Page | None = None
    page: Page | None = None
    subpages: tuple[Page, ...] = ()

    @property
    def sections(self) -> list[Page]:
        return list(SECTIONS)

    @property
    def shows_subpages(self) -> bool:
        """Return whether to show the sub-navigation. Detail pages and forms have only breadcrumbs."""
        return bool(self.subpages) and self.page is not None and self.page.view == self.view

    @property
    def is_account(self) -> bool:
        return self.view in ACCOUNT_VIEWS


def locate(view: str) -> tuple[Page, Page] | None:
    """Return the section and the page that a URL name belongs to, or None if it is in no section."""
    places = [(section, page) for section, subpages in SECTIONS.items() for page in (section, *subpages)]
    for section, page in places:
        if view in (page.view, *page.related):
            return section, page
    for section, page in places:
        if page.has_model_view(view):
            return section, page
    return None


def navigation_for(request: HttpRequest) -> Navigation:
    view = request.resolver_match.view_name if request.resolver_match else ""
    place, user = locate(view), request.user
    if place is None or not isinstance(user, User):
        return Navigation(view)
    section, page = place
    subpages = tuple(each for each in SECTIONS[section] if may_open(user, each.view))
    return Navigation(view, section, page, subpages)
