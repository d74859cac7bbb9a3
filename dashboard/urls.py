from django.contrib import admin
from django.urls import URLPattern, URLResolver, include, path
from django.urls.resolvers import RoutePattern

from dashboard.events import views as events
from dashboard.monitoring import endpoints
from dashboard.pages import manual, settings
from dashboard.pages.backups import downloads
from dashboard.pages.jobs import job_list, job_summary
from dashboard.pages.overview import views as overview
from dashboard.pages.repair import views as repair
from dashboard.pages.report import report_page
from dashboard.pages.restore_guide import views as restore
from dashboard.pages.restore_guide.clones import clones_page
from dashboard.pages.row_history import views as row_history
from dashboard.pages.teams import views as teams
from dashboard.pages.teams.move_page import move_database
from dashboard.pages.uploads import views as uploads
from dashboard.pages.users import login_pages, second_factor_page, token_pages, views
from dashboard.pages.users import sso_pages as sso
from dashboard.pages.users.delete_data import delete_data_page
from dashboard.pages.users.login_link_page import LoginLinkView

guarded = admin.site.admin_view


class LazyResolver(URLResolver):
    """A namespace whose module is imported only when one of its URLs is requested or reversed."""

    def _populate(self) -> None:
        """Do nothing. Every `reverse` calls this, but builds a separate index for a namespace."""


urlpatterns: list[URLPattern | URLResolver] = [
    # Importing django-ninja and Pydantic would slow down every start, and cost memory without API clients.
    LazyResolver(RoutePattern("api/v1/"), "dashboard.api.urls", app_name="api", namespace="api"),
    path("api/health", endpoints.health, name="health"),
    path("api/ready", endpoints.ready, name="ready"),
    path("api/status", endpoints.status, name="status"),
    path("metrics", endpoints.metrics, name="metrics"),
    path("api/backups/<uuid:backup_id>/download", downloads.download, name="download-backup"),
    path("api/events", events.event_stream, name="events"),
    path("api/jobs/<slug:queue>/<uuid:job_id>", job_summary.job_summary, name="job"),
    path("api/uploads", uploads.upload_collection, name="uploads"),
    path("api/uploads/<uuid:upload_id>", uploads.delete_upload, name="upload"),
    path("live/now/", overview.current_jobs_fragment, name="live-now"),
    path("databases/<uuid:database_id>/days/", overview.backups_of_day, name="days"),
    path("databases/<uuid:database_id>/days/<str:day>/", overview.backups_of_day, name="day"),
    path("admin/jobs/all/", guarded(job_list.job_list), name="job-list"),
    path("admin/jobs/report/", guarded(report_page), name="report"),
    path("admin/jobs/restore/", guarded(job_list.start_restore), name="start-restore"),
    path("admin/jobs/restore/<uuid:database_id>/", guarded(restore.guide_page), name="restore-guide"),
    path("admin/jobs/restore/<uuid:database_id>/clones/", guarded(clones_page), name="restore-clones"),
    path("admin/jobs/repair/", guarded(repair.preview_page), name="repair-new"),
    path("admin/jobs/repair/<uuid:job_id>/apply/", guarded(repair.apply_page), name="repair-apply"),
    path("admin/jobs/repair/<uuid:job_id>/rows/", guarded(repair.rows_page), name="repair-rows"),
    path("admin/jobs/repair/<uuid:job_id>/skipped/", guarded(repair.skipped_rows), name="repair-skipped"),
    path("admin/jobs/row-history/", guarded(row_history.start_page), name="history-new"),
    path("admin/manual/<path:name>", guarded(manual.manual_page), name="manual"),
    path("admin/pitr/", include("dashboard.pages.pitr.urls")),
    path("admin/settings/", guarded(settings.settings_page), name="settings"),
    path("admin/settings/tokens/", guarded(token_pages.token_page), name="tokens"),
    path(
        "admin/settings/tokens/<uuid:token_id>/revoke/",
        guarded(token_pages.revoke_token),
        name="revoke-token",
    ),
    path("admin/settings/teams/", guarded(teams.team_list), name="teams"),
    path("admin/settings/teams/switch/", guarded(teams.switch), name="switch-team"),
    path("admin/settings/teams/<uuid:team_id>/", guarded(teams.team_page), name="team"),
    path("admin/settings/teams/<uuid:team_id>/delete/", guarded(teams.delete_team), name="delete-team"),
    path("admin/account/", guarded(views.account_page), name="account"),
    path("admin/account/2fa/", guarded(second_factor_page.second_factor_page), name="2fa"),
    path("admin/login/code/", login_pages.code_page, name="login-code"),
    path("admin/account/sessions/", guarded(views.end_other_sessions), name="end-other-sessions"),
    path("admin/account/sso/link/", guarded(sso.link), name="sso-link"),
    path("admin/account/sso/unlink/", guarded(sso.unlink), name="sso-unlink"),
    path("sso/login/", sso.start, name="sso-login"),
    path("sso/callback/", sso.callback, name="sso-callback"),
    path("admin/checklist/dismiss/", guarded(overview.dismiss_checklist), name="dismiss-checklist"),
    path(
        "admin/nightly-schedule/<uuid:database_id>/",
        guarded(overview.add_nightly_schedule),
        name="nightly-schedule",
    ),
    path("admin/move-database/<uuid:database_id>/", guarded(move_database), name="move-database"),
    path("admin/self-backup/", guarded(overview.enable_self_backup), name="self-backup"),
    path("admin/wipe/", guarded(delete_data_page), name="wipe-my-data"),
    path("login/<uidb64>/<token>/", LoginLinkView.as_view(), name="login-link"),
]
