from typing import Any

from django.apps import AppConfig
from django.contrib import admin
from django.contrib.admin.apps import SimpleAdminConfig
from django.contrib.admin.checks import check_admin_app, check_dependencies
from django.core import checks


class DashboardConfig(AppConfig):
    name = "dashboard"

    def ready(self) -> None:
        from axes.signals import user_locked_out
        from django.contrib.auth.signals import user_logged_in

        from dashboard.accounts import login, sessions, throttle
        from dashboard.events import middleware
        from dashboard.wiring.hooks import WiredHooks
        from jobs.queue import hooks

        hooks.installed = WiredHooks()
        middleware.connect_signals()
        user_logged_in.connect(login.refuse_unverified_login, dispatch_uid="dashboard.second_factor")
        user_logged_in.connect(sessions.store_login_info, dispatch_uid="dashboard.sessions")
        user_locked_out.connect(throttle.record_lockout, dispatch_uid="dashboard.lockouts")


class PgbrAdminConfig(SimpleAdminConfig):
    """Admin configuration without autodiscovery at startup.

    `pgbr.urls` loads the model admins instead, because workers and most commands never need them.
    """

    default_site = "dashboard.pages.site.PgbrAdminSite"

    def ready(self) -> None:
        checks.register(check_dependencies, checks.Tags.admin)
        checks.register(_check_admin, checks.Tags.admin)


def _check_admin(app_configs: Any, **options: Any) -> list[checks.CheckMessage]:
    admin.autodiscover()
    return check_admin_app(app_configs, **options)
