"""The Gunicorn configuration, used by `pgbr web` and by gunicorn.conf.py in a checkout.

The server uses threads because responses mostly wait on the network. Each open event stream occupies a thread
for as long as a browser shows the page, up to SSE_MAX_CLIENTS streams. Additional threads are reserved for
ordinary requests. `pgbr.web_sizing` computes these numbers, and the worker class refuses to start with
incompatible overrides. Idle threads exit.

One process is enough for hundreds of browsers. Each additional process would have a separate stream limit,
LISTEN connection and event counter.
"""

import gc
from typing import Any

from pgbr import env, temporary_files, web_sizing

bind = "127.0.0.1:8000"
worker_class = "dashboard.server.worker.Worker"
workers = 1
threads = web_sizing.threads()
worker_connections = web_sizing.connections()
timeout = 60
graceful_timeout = 20
control_socket_disable = True  # pgbr does not use the control socket.
wsgi_app = "pgbr.wsgi:application"
logger_class = "pgbr.gunicorn_logger.Logger"
# At debug level, Gunicorn prints its whole configuration, including the values of --env.
loglevel = "info" if env.log_level() == "debug" else env.log_level()
env.log_format()  # Report an invalid value here, where Gunicorn shows no traceback.
temporary_files.ensure_directory()  # Gunicorn keeps its heartbeat file there.


def on_starting(_: Any) -> None:
    from pgbr import allocator
    from pgbr.embedded import server

    allocator.limit_malloc_arenas()
    web_sizing.raise_file_limit()
    if env.database_url() is None:
        server.ensure(env.home())
    gc.freeze()  # Otherwise the forked worker's garbage collection would copy the shared memory pages.


def post_worker_init(worker: Any) -> None:
    from django.conf import settings

    from dashboard.events import hub
    from dashboard.health import fallback_notifier
    from dashboard.server import memory
    from pgbr import env_file
    from pgbr.storage.s3 import client

    for warning in env_file.WARNINGS:  # Commands show these as system checks, which Gunicorn does not run.
        worker.log.warning(warning)
    hub.start_hub()
    worker.at_stop(hub.end_streams)
    fallback_notifier.start_watching()
    worker.at_stop(fallback_notifier.stop_watching)
    if settings.ENVIRONMENT_STORAGE is not None:
        client.warm_up()  # Uploads are stored there.
    memory.freeze_heap()
