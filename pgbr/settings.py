"""Django settings. Importing this module reads the environment and starts nothing."""

from __future__ import annotations

import re
from importlib.util import find_spec
from pathlib import Path
from typing import Any
from urllib.parse import unquote, urlsplit

from pgbr import env, keys, logs, oidc, paths, web_sizing
from pgbr.embedded import server

BASE_DIR = paths.ROOT
PGBR_HOME = env.home()
PGBR_CONFIG = env.text("PGBR_CONFIG")
DEBUG = env.boolean("DEBUG")
LOGGING = logs.build_config(env.log_level(), env.log_format())
LOGGING_CONFIG = "pgbr.logs.configure"


# Metadata database: external or embedded -----------------------------------------------------------

_database_url = env.database_url()
EMBEDDED_DATABASE = _database_url is None


def _database() -> dict[str, Any]:
    if _database_url is not None:
        return env.database(_database_url)
    running = server.connection(PGBR_HOME)
    return {
        "NAME": running.dbname if running else "pgbr",
        "USER": running.user if running else "pgbr",
        "PASSWORD": running.password if running else "",
        "HOST": str(running.host) if running else "the-embedded-database-is-not-running.invalid",
        "PORT": str(running.port) if running else "",
    }


DATABASES = {"default": _database() | {"ENGINE": "pgbr.database"}}
DATABASES["default"]["OPTIONS"] = {
    # Detect a half-open connection within a minute, and stay compatible with poolers in transaction mode.
    "connect_timeout": 10,
    "keepalives_idle": 15,
    "keepalives_interval": 5,
    "keepalives_count": 3,
    "tcp_user_timeout": 30_000,
    "application_name": "pgbr",
    "prepare_threshold": None,
} | DATABASES["default"].get("OPTIONS", {})
DATABASES["default"]["DISABLE_SERVER_SIDE_CURSORS"] = True
DATABASES["default"]["CONN_MAX_AGE"] = 600
DATABASES["default"]["CONN_HEALTH_CHECKS"] = True

# LISTEN needs a dedicated session, which a pooler in transaction mode does not provide.
DATABASE_DIRECT_URL = env.direct_database_url()

# A system check reports empty keys and explains how to generate them.
SECRET_KEY = env.secret("SECRET_KEY")
ENCRYPTION_KEYS = env.encryption_keys()
if EMBEDDED_DATABASE:
    SECRET_KEY = SECRET_KEY or keys.get_or_create_key(PGBR_HOME, "secret")
    ENCRYPTION_KEYS = ENCRYPTION_KEYS or [keys.get_or_create_key(PGBR_HOME, "encryption")]


# Web server -----------------------------------------------------------------------------------------

BASE_URL = env.url("BASE_URL", "http://127.0.0.1:8000")
BASE_PATH = unquote(urlsplit(BASE_URL).path)  # such as "/pgbr", or ""
FORCE_SCRIPT_NAME = BASE_PATH or None
ALLOWED_HOSTS = env.comma_list("ALLOWED_HOSTS") or ["127.0.0.1", "localhost", "[::1]"]
CSRF_TRUSTED_ORIGINS = env.comma_list("CSRF_TRUSTED_ORIGINS")
TRUSTED_PROXIES = env.networks("TRUSTED_PROXIES")
REQUIRE_2FA = env.boolean("REQUIRE_2FA")
METRICS_TOKEN = env.secret("METRICS_TOKEN")
UPLOAD_MAX_BYTES = env.integer("UPLOAD_MAX_BYTES", 100 * 2**30, minimum=1)
SSE_MAX_CLIENTS = web_sizing.max_streams()
SSE_PING_SECONDS = env.seconds("SSE_PING_SECONDS", 25, minimum=0.1)

SECURE_COOKIES = BASE_URL.startswith("https://")
SESSION_COOKIE_SECURE = CSRF_COOKIE_SECURE = SECURE_COOKIES
SESSION_COOKIE_HTTPONLY = CSRF_COOKIE_HTTPONLY = True
SESSION_COOKIE_SAMESITE = CSRF_COOKIE_SAMESITE = "Lax"
# Browsers accept a __Host- cookie only over HTTPS and only from this exact host.
_prefix = "__Host-" if SECURE_COOKIES else ""
# Such a cookie cannot have a path, so instances under different paths of one host need different names.
_suffix = re.sub(r"[^A-Za-z0-9-]", "_", BASE_PATH)
SESSION_COOKIE_NAME, CSRF_COOKIE_NAME = f"{_prefix}pgbr_session{_suffix}", f"{_prefix}pgbr_csrf{_suffix}"
SESSION_COOKIE_AGE = 7 * 86400  # Counted from login, regardless of activity.
PASSWORD_RESET_TIMEOUT = 3 * 86400  # The lifetime of a one-time login link.
SECURE_HSTS_SECONDS = 365 * 86400 if SECURE_COOKIES else 0
SECURE_CONTENT_TYPE_NOSNIFF = True
SECURE_REFERRER_POLICY = "same-origin"
X_FRAME_OPTIONS = "DENY"
# No form accepts a file, because an upload is sent as the raw request body. Django's default handlers would
# let anyone write files to disk.
FILE_UPLOAD_HANDLERS = ["dashboard.middleware.RejectFilesHandler"]
if TRUSTED_PROXIES:
    SECURE_PROXY_SSL_HEADER = ("HTTP_X_FORWARDED_PROTO", "https")

INSTALLED_APPS = [
    "dashboard.apps.DashboardConfig",
    "dashboard.apps.PgbrAdminConfig",
    "django.contrib.auth",
    "django.contrib.contenttypes",
    "django.contrib.sessions",
    "django.contrib.messages",
    "django.contrib.staticfiles",
    "axes",
    "allauth.account",
    "allauth.socialaccount",
    "jobs.apps.JobsConfig",
    "schedules.apps.SchedulesConfig",
]
MIDDLEWARE = [
    "dashboard.middleware.ClientAddressMiddleware",
    "dashboard.middleware.AuditAddressMiddleware",
    "dashboard.middleware.ContentSecurityPolicyMiddleware",
    "dashboard.middleware.NoStoreMiddleware",
    "django.middleware.clickjacking.XFrameOptionsMiddleware",
    "django.middleware.security.SecurityMiddleware",
    "whitenoise.middleware.WhiteNoiseMiddleware",
    "dashboard.middleware.SessionCookieMiddleware",
    "django.contrib.sessions.middleware.SessionMiddleware",
    "dashboard.middleware.HostCheckMiddleware",
    "django.middleware.csrf.CsrfViewMiddleware",
    "django.contrib.auth.middleware.AuthenticationMiddleware",
    "dashboard.accounts.login.RequireSecondFactorMiddleware",
    "dashboard.accounts.bearer.BearerTokenMiddleware",
    "dashboard.teams.context.TeamMiddleware",
    "dashboard.accounts.permissions.RoleMiddleware",
    "dashboard.events.middleware.EventTokenMiddleware",
    "dashboard.middleware.TimeZoneMiddleware",
    "django.contrib.messages.middleware.MessageMiddleware",
    "allauth.account.middleware.AccountMiddleware",
    "axes.middleware.AxesMiddleware",
]
AUTHENTICATION_BACKENDS = [
    "axes.backends.AxesStandaloneBackend",
    "django.contrib.auth.backends.ModelBackend",
]
# `dashboard.accounts.throttle` defines how login failures are grouped and the limit for each group.
AXES_HANDLER = "dashboard.accounts.throttle.ThrottleHandler"
AXES_CLIENT_IP_CALLABLE = "dashboard.accounts.throttle.client_address"
AXES_USERNAME_CALLABLE = "dashboard.accounts.throttle.username_to_record"
AXES_LOCKOUT_CALLABLE = "dashboard.accounts.throttle.lockout_response"
AXES_LOCKOUT_PARAMETERS = [["username", "ip_address"]]
AXES_FAILURE_LIMIT = 10
AXES_COOLOFF_TIME = 0.25  # hours
AXES_RESET_COOL_OFF_ON_FAILURE_DURING_LOCKOUT = False
AXES_ENABLE_ADMIN = False
AXES_VERBOSE = False
# django-allauth provides single sign-on only. Its adapter passes every login to `dashboard.accounts.login`.
ACCOUNT_ADAPTER = "dashboard.accounts.adapter.AccountAdapter"
ACCOUNT_EMAIL_VERIFICATION = "none"
OIDC = oidc.read()

ROOT_URLCONF = "pgbr.urls"
WSGI_APPLICATION = "pgbr.wsgi.application"
TEMPLATES = [
    {
        "BACKEND": "django.template.backends.django.DjangoTemplates",
        "DIRS": [paths.TEMPLATES],
        "APP_DIRS": True,
        "OPTIONS": {
            "context_processors": [
                "django.template.context_processors.request",
                "django.contrib.auth.context_processors.auth",
                "django.contrib.messages.context_processors.messages",
            ],
            "builtins": ["dashboard.templatetags.acting"],
        },
    }
]
STATIC_URL = f"{BASE_PATH}/static/" if BASE_PATH else "static/"
# Serve static files directly from the packages, so that no collectstatic step is needed.
WHITENOISE_USE_FINDERS = True
# The API's documentation page uses django-ninja's files. As an installed app, every process would import it.
_ninja = find_spec("ninja")
STATICFILES_DIRS = [Path(_ninja.origin).parent / "static"] if _ninja and _ninja.origin else []
WHITENOISE_AUTOREFRESH = DEBUG
LOGIN_URL, LOGIN_REDIRECT_URL = "admin:login", "admin:index"

AUTH_PASSWORD_VALIDATORS = [
    {"NAME": "django.contrib.auth.password_validation.UserAttributeSimilarityValidator"},
    {"NAME": "django.contrib.auth.password_validation.MinimumLengthValidator", "OPTIONS": {"min_length": 10}},
    {"NAME": "django.contrib.auth.password_validation.CommonPasswordValidator"},
    {"NAME": "django.contrib.auth.password_validation.NumericPasswordValidator"},
]

LANGUAGE_CODE = "en-us"
TIME_ZONE = "UTC"
SHELL_TIME_ZONE = env.shell_time_zone()  # It is read here because Django then overwrites TZ.
USE_I18N = False
USE_TZ = True
DEFAULT_AUTO_FIELD = "django.db.models.BigAutoField"


# Storages -------------------------------------------------------------------------------------------

BACKUP_FOLDER = PGBR_HOME / "backups"
SCRATCH_FOLDER = PGBR_HOME / "scratch"
PGBR_HOME_MAX_BYTES = env.integer("PGBR_HOME_MAX_BYTES", 0, minimum=0)
PGTOOLS_FOLDER = PGBR_HOME / "pgtools"
RUN_FOLDER = PGBR_HOME / "run"
HOME_NAME_FILE = PGBR_HOME / "name"
PGBR_PG_BIN = env.comma_list("PGBR_PG_BIN")
# pgbr.postgres.servers.conda reads this variable directly, because it also runs before Django is set up.
PGBR_CONDA_MIRROR = env.text("PGBR_CONDA_MIRROR")
ALLOW_UNSAFE_INCREMENTALS = env.boolean("ALLOW_UNSAFE_INCREMENTALS")
DISABLE_LOCAL_STORAGE = env.boolean("DISABLE_LOCAL_STORAGE")
ENVIRONMENT_STORAGE = env.storage()
STORAGE_MAX_PARTS = env.integer("STORAGE_MAX_PARTS", 0, minimum=100, maximum=10_000) or None
STORAGE_RETRY_SECONDS = env.seconds("STORAGE_RETRY_SECONDS", 900)


# Notifications --------------------------------------------------------------------------------------

EMAIL_INSECURE: bool  # Django declares the other settings of the next line.
globals().update(env.email())  # Sets EMAIL_HOST and related settings. An empty host disables email.
EMAIL_TIMEOUT = 30  # Seconds for each reply.
DEFAULT_FROM_EMAIL = env.text("DEFAULT_FROM_EMAIL", "pgbr@localhost")
WEBHOOK_PROXY = env.webhook_proxy()


# Worker ---------------------------------------------------------------------------------------------

WORKER_CONCURRENCY = env.integer("WORKER_CONCURRENCY", 5, minimum=1, maximum=200)
SHUTDOWN_GRACE_SECONDS = env.seconds("SHUTDOWN_GRACE_SECONDS", 30)
HEARTBEAT_SECONDS = env.seconds("HEARTBEAT_SECONDS", 15, minimum=0.1)
STALE_SECONDS = env.seconds("STALE_SECONDS", 90, minimum=0.5)
POLL_SECONDS = env.seconds("POLL_SECONDS", 5, minimum=0.1)
TICK_SECONDS = env.seconds("TICK_SECONDS", 30, minimum=0.1)
STALL_LIMIT = env.integer("STALL_LIMIT", 2, minimum=1, maximum=100)
PURGE_DAYS = env.integer("PURGE_DAYS", 7, minimum=1)
FINGERPRINT = env.choice("FINGERPRINT", "auto", ["auto", "full", "sample", "counts", "off"])
FINGERPRINT_FULL_BYTES = env.integer("FINGERPRINT_FULL_BYTES", 2**30, minimum=0)
DRILL_MAX_BYTES = env.integer("DRILL_MAX_BYTES", 100 * 2**30, minimum=2**28)
TRASH_DAYS = env.integer("TRASH_DAYS", 7, minimum=0, maximum=3650)
VERIFY_DAYS = env.integer("VERIFY_DAYS", 30, minimum=0, maximum=3650)

# Maps each queue to the dotted path of its processor. `jobs.kinds` names the code for each kind of job.
PROCESSORS = dict.fromkeys(["backup", "restore", "migration"], "jobs.runtime.interface.KindProcessor")
# Maintenance tasks, as (dotted path of a function without arguments, thread name, interval in seconds). Tasks
# with the same thread name share one thread.
UPKEEP_DUTIES = [
    ("jobs.queue.reap.reap_stale", "fast", HEARTBEAT_SECONDS),
    ("schedules.tick.tick", "fast", TICK_SECONDS),
    ("jobs.catalog.storages.sync_from_settings", "slow", 3600.0),
    ("jobs.catalog.hosts.record_sightings", "slow", 60.0),
    ("jobs.catalog.storage_rules.remove_abandoned", "slow", 4 * HEARTBEAT_SECONDS),
    ("jobs.queue.purge.purge_finished", "slow", 3600.0),
    ("jobs.catalog.copies.sweep_unfinished", "slow", 60.0),
    ("jobs.undo.operations.drop_expired", "slow", 3600.0),
    ("jobs.undo.reconcile.reconcile_finished_jobs", "slow", 300.0),
    ("jobs.undo.reconcile.reconcile_interrupted_undos", "slow", 60.0),
    ("schedules.copies.plan_missing_copies", "planning", 30.0),
    ("jobs.runtime.scratch.sweep_orphans", "slow", 60.0),
    ("jobs.catalog.uploads.store.purge_expired", "slow", 300.0),
    ("jobs.repair.previews.stored.purge_expired", "slow", 300.0),
    ("jobs.catalog.deletion.delete_due", "slow", 60.0),
    ("jobs.catalog.expiry.trash_expired", "slow", 300.0),
    ("jobs.catalog.trash.delete_expired", "slow", 300.0),
    ("jobs.history.wipe.delete_wiped_storages", "slow", 300.0),
    ("schedules.prune.task.prune_due", "slow", 60.0),
    ("jobs.pitr.retention.prune_due", "slow", 60.0),
    ("schedules.drills.enqueue_due_drills", "planning", 60.0),
    ("schedules.refresh.enqueue.enqueue_due_refreshes", "planning", 15.0),
    ("schedules.clones.steps.start_due_previews", "planning", 15.0),
    ("schedules.clones.steps.remove_expired", "slow", 300.0),
    ("schedules.pitr_schedules.fire_due", "fast", 60.0),
    ("jobs.pitr.setup.connection_changes.reconnect_orphans", "slow", 300.0),
    ("jobs.worker.registry.report_host_facts", "disks", 30.0),
    ("jobs.catalog.disk_space.record_space", "disks", 60.0),
    ("jobs.worker.registry.purge_dead", "slow", 4 * HEARTBEAT_SECONDS),
    ("dashboard.accounts.sessions.purge_expired", "slow", 3600.0),
    ("dashboard.api.idempotency.purge_expired", "slow", 3600.0),
    ("schedules.pings.purge_old_pings", "slow", 3600.0),
    ("schedules.tick.repair_next_runs", "planning", 600.0),
    ("jobs.catalog.usage.sample_usage", "slow", 600.0),
    ("jobs.catalog.sweep.task.sweep_due", "sweeps", 300.0),
    ("jobs.pitr.setup.teardown.finish_teardowns", "slow", 60.0),
    ("jobs.pitr.setup.other_hosts.check_due", "slow", 30.0),
    ("jobs.catalog.verify.verify_due", "verify", 30.0),
    ("schedules.locks.task.check_due", "locks", 60.0),
    ("jobs.catalog.copier.task.copy_due", "copies", 15.0),
    ("jobs.pitr.copies.second_copy.copy_due", "wal copies", 15.0),
    ("schedules.pings.collect_pings", "pings", 5.0),
    ("schedules.pings.send_due_pings", "pings", 5.0),
    ("jobs.notifications.outbox.collect_job_events", "pings", 5.0),
    ("jobs.notifications.outbox.collect_problems", "pings", 2 * HEARTBEAT_SECONDS),
    ("jobs.notifications.outbox.send_due", "pings", 5.0),
    ("jobs.notifications.outbox.purge_old", "slow", 3600.0),
    ("schedules.auto_discovery.scan_due_servers", "watch", 300.0),
    ("jobs.undo.hazards.check_due", "watch", 60.0),
    ("jobs.catalog.sweep.recheck.recheck_due", "watch", 2 * HEARTBEAT_SECONDS),
]
# Dotted paths of the functions that yield `jobs.notifications.problems.Alert` objects for ongoing problems.
NOTIFIED_TROUBLES = ["dashboard.health.problems.current_alerts"]
# Dotted paths of the functions that detect problems, likely root causes first. See `dashboard.health.problems`.
PROBLEM_DETECTORS = [
    "dashboard.health.detectors.blocking_jobs.blocking_problems",
    "dashboard.health.detectors.workers.worker_problems",
    "dashboard.health.detectors.schedules.destination_problems",
    "dashboard.health.detectors.storages.storage_problems",
    "dashboard.health.detectors.storage_forecast.risk_problems",
    "dashboard.health.detectors.storages.extension_problems",
    "dashboard.health.detectors.lost.loss_problems",
    "dashboard.health.detectors.schedules.schedule_problems",
    "dashboard.health.pitr_detectors.server_problems",
    "dashboard.health.detectors.suspect_jobs.suspect_job_problems",
    "dashboard.health.detectors.kept_data.kept_data_problems",
    "dashboard.health.detectors.storages.anomaly_problems",
    "dashboard.health.detectors.storages.corrupt_copy_problems",
    "dashboard.health.detectors.schedules.self_backup_problems",
]
# The dotted path of a function that returns (id, name) pairs for a user's schedules.
SCHEDULE_CHOICES = "schedules.auto_discovery.template_choices"
# The dotted path of the function that returns the notification events of drops and large changes.
TRANSACTION_EVENTS = "jobs.alarms.incident_events.transaction_events"
# The dotted path of the function that decides what follows a scheduled backup's transient failure.
AFTER_TRANSIENT_FAILURE = "schedules.reruns.after_transient_failure"
# The dotted path of the function that decides whether a job may fail to let waiting sessions continue.
MAY_GIVE_WAY = "schedules.reruns.may_give_way"
# The dotted path of the function that trashes the copies that only a pin or an anomaly alert has kept.
AFTER_UNPIN = "schedules.prune.task.postpone_unpinned"
# The dotted path of the function with which `migrate` applies PGBR_CONFIG.
APPLY_CONFIG = "dashboard.config.startup.apply_at_startup"
# Dotted paths of additional `doctor` checks from outside the jobs app. Each returns findings.
DOCTOR_CHECKS = [
    "dashboard.health.doctor.schedules.check_schedules",
    "dashboard.accounts.sso.doctor.check_sso",
]
