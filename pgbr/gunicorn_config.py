"""The Gunicorn configuration, used by `pgbr web` and by gunicorn.conf.py in a checkout.

Threads, because answers wait on the network. Each open event stream holds one for as long as a browser shows
a page, up to SSE_MAX_CLIENTS of them, and ordinary requests have ORDINARY more that no stream can take; the
numbers come from pgbr/serving.py, and dashboard/web_worker.py refuses to start with others that do not fit.
Threads that have nothing to do end.

One process is enough for hundreds of browsers. Each additional process would have a separate stream limit,
LISTEN connection and event counter.
"""

from typing import Any

from pgbr import serving

bind = "127.0.0.1:8000"
worker_class = "dashboard.web_worker.Worker"
workers = 1
threads = serving.threads()
worker_connections = serving.connections()
timeout = 60
graceful_timeout = 20
control_socket_disable = True  # nobody here would use it
wsgi_app = "pgbr.wsgi:application"


def on_starting(_: Any) -> None:
    from pgbr import allocator, embedded, env

    allocator.few_arenas()
    serving.allow_open_files()
    if env.database_url() is None:
        embedded.ensure(env.home())


def post_worker_init(worker: Any) -> None:
    from django.conf import settings

    from dashboard import hub, lookout, memory
    from jobs.storage import s3_client

    hub.serve()
    worker.at_stop(hub.end_streams)
    lookout.serve()
    worker.at_stop(lookout.end)
    if settings.ENVIRONMENT_STORAGE is not None:
        s3_client.warm_up()  # uploads go there
    memory.keep()
