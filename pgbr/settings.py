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


DATABASES: dict[str, dict[str, Any]] = {"default": _database() | {"ENGINE": "pgbr.database"}}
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
# A repair's preview has a checkbox for each changed column of each table, which can exceed Django's 1,000.
DATA_UPLOAD_MAX_NUMBER_FIELDS = 8000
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
# ArrayField uses nothing that django.contrib.postgres sets up, and that app adds queries to every process.
SILENCED_SYSTEM_CHECKS = ["postgres.E005"]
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
    "dashboard.repeated_forms.RepeatedFormMiddleware",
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

SMTP_SERVER = env.smtp_server()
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
