# One image for the web server and the workers. deploy/container/entrypoint lists the roles it can run.
FROM python:3.14-slim-bookworm AS build
WORKDIR /src
COPY . .
RUN pip wheel --no-cache-dir --no-deps --wheel-dir /dist .

FROM python:3.14-slim-bookworm

# "full" has the servers that drills, recoveries and the embedded database run. "slim" has only the client programs,
# and downloads a server on first use.
ARG VARIANT=full
ARG PG_MAJORS="14 15 16 17 18 19"
# Each is the end of a package name, as in postgresql-17-pgvector.
ARG PG_EXTENSIONS="pgvector postgis-3 postgis-3-scripts"
ARG DEBIAN_FRONTEND=noninteractive

# PostgreSQL comes from the PGDG repository. postgresql-common provides its key.
# locales has the sources from which drills and recoveries build a database's locale.
# ssl-cert generates a private key, which must be deleted in the same layer.
# hadolint ignore=DL3008,SC2086
RUN case "$VARIANT" in full | slim) ;; *) echo "VARIANT must be full or slim." >&2; exit 2 ;; esac \
 && packages="" \
 && for major in $PG_MAJORS; do \
      packages="$packages postgresql-client-$major"; \
      if [ "$VARIANT" = full ]; then \
        packages="$packages postgresql-$major"; \
        for extension in $PG_EXTENSIONS; do packages="$packages postgresql-$major-$extension"; done; \
      fi; \
    done \
 && apt-get update \
 && apt-get install -y --no-install-recommends locales openssh-client postgresql-common tini tzdata \
 && mkdir -p /etc/postgresql-common/createcluster.d \
 && echo "create_main_cluster = false" > /etc/postgresql-common/createcluster.d/pgbr.conf \
 && echo "deb [signed-by=/usr/share/postgresql-common/pgdg/apt.postgresql.org.asc] https://apt.postgresql.org/pub/repos/apt bookworm-pgdg main" \
    > /etc/apt/sources.list.d/pgdg.list \
 && apt-get update \
 && apt-get install -y --no-install-recommends $packages \
 && find /etc/ssl \( -name '*snakeoil*' -o -lname '*snakeoil*' \) -delete \
 && rm -rf /var/lib/apt/lists/*

WORKDIR /app
# The dependencies have their own layer, which stays cached when only the code changes.
# Building one from source would download build tools that have no hashes.
COPY requirements-lock.txt ./
RUN pip install --no-cache-dir --require-hashes --only-binary :all: -r requirements-lock.txt

COPY --from=build /dist /dist
# With these two, `python manage.py` and `gunicorn --config gunicorn.conf.py` run the installed package.
COPY manage.py gunicorn.conf.py ./
COPY deploy/container deploy/container
RUN pip install --no-cache-dir --no-deps /dist/pgbr-*.whl \
 && useradd --uid 10001 --user-group --no-create-home --home-dir /nonexistent pgbr \
 && install -d -o pgbr -g pgbr -m 0700 /var/lib/pgbr
USER 10001:10001

ENV PYTHONUNBUFFERED=1 PYTHONDONTWRITEBYTECODE=1 PGBR_HOME=/var/lib/pgbr
VOLUME /var/lib/pgbr
EXPOSE 8000

HEALTHCHECK --interval=30s --timeout=10s --start-period=60s CMD ["/app/deploy/container/healthy"]
# Without a command, the role is `web` if DATABASE_URL is set, and `run` otherwise.
ENTRYPOINT ["tini", "--", "/app/deploy/container/entrypoint"]
