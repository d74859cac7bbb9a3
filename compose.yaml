# pgbr with PostgreSQL for its metadata database and SeaweedFS as an S3-compatible storage:
#
#   deploy/container/make-env     # once: writes .env with new secrets
#   docker compose up -d --build
#   docker compose exec web pgbr user login-link
#
# Variables in .env are passed to pgbr's services, except the secrets that are set to "" below. See docs/install.md.

x-logging: &logging
  driver: json-file
  options: {max-size: 10m, max-file: "5"}

x-without-web-secrets: &without-web-secrets
  METRICS_TOKEN: ""
  METRICS_TOKEN_FILE: ""
  OIDC_CLIENT_SECRET: ""
  OIDC_CLIENT_SECRET_FILE: ""

x-pgbr: &pgbr
  # Each service gets its own image name, because concurrent builds of one name can fail. They share all layers.
  build: .
  restart: unless-stopped
  logging: *logging
  env_file: .env
  environment: &environment
    POSTGRES_PASSWORD: ""
    SEAWEEDFS_PASSWORD: ""
    DATABASE_URL: ${DATABASE_URL:-postgresql://pgbr:${POSTGRES_PASSWORD}@db:5432/pgbr}
    STORAGE_ENDPOINT: ${STORAGE_ENDPOINT-http://storage:8333}
    STORAGE_BUCKET: ${STORAGE_BUCKET:-pgbr}
    STORAGE_ACCESS_KEY_ID: ${STORAGE_ACCESS_KEY_ID:-pgbr}
    STORAGE_SECRET_ACCESS_KEY: ${STORAGE_SECRET_ACCESS_KEY:-${SEAWEEDFS_PASSWORD}}
  volumes:
    - state:/var/lib/pgbr
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]

services:
  db:
    # The tag pins the OS release, because a change of collation can corrupt indexes.
    image: postgres:17-bookworm
    logging: *logging
    restart: unless-stopped
    environment:
      POSTGRES_USER: pgbr
      POSTGRES_DB: pgbr
      POSTGRES_PASSWORD: ${POSTGRES_PASSWORD}
    volumes:
      - database:/var/lib/postgresql/data
    healthcheck:
      # While the image creates the database, a temporary server answers on the socket, but not over TCP.
      test: ["CMD", "pg_isready", "--host", "127.0.0.1", "--username", "pgbr", "--dbname", "pgbr"]
      interval: 2s
      retries: 30

  storage:
    image: chrislusf/seaweedfs:4.48
    logging: *logging
    restart: unless-stopped
    command:
      - mini
      - -dir=/data
      - -ip=127.0.0.1
      - -ip.bind=0.0.0.0
      - -admin.ui=false
      - -webdav=false
      - -s3.port.iceberg=0
      - -s3.port.lance=0
      - -master.telemetry=false
    environment:
      AWS_ACCESS_KEY_ID: pgbr
      AWS_SECRET_ACCESS_KEY: ${SEAWEEDFS_PASSWORD}
    volumes:
      - objects:/data

  migrate:
    <<: *pgbr
    restart: "no"
    command: [migrate]
    environment:
      <<: [*environment, *without-web-secrets]
      # A configuration file may use it to define a storage.
      SEAWEEDFS_PASSWORD: ${SEAWEEDFS_PASSWORD:-}
    # To configure pgbr from a file, set PGBR_CONFIG=/etc/pgbr/pgbr.toml in .env and enable these lines.
    # See docs/config-file.md.
    # volumes:
    #   - state:/var/lib/pgbr
    #   - ./pgbr.toml:/etc/pgbr/pgbr.toml:ro
    healthcheck: {disable: true}
    depends_on:
      db: {condition: service_healthy}

  web:
    <<: *pgbr
    command: [web]
    ports: ["127.0.0.1:8000:8000"]
    # Must exceed the time allowed for requests to finish (graceful_timeout in pgbr/gunicorn_config.py).
    stop_grace_period: 30s
    depends_on:
      migrate: {condition: service_completed_successfully}

  # To run more workers: docker compose up -d --scale worker=3
  worker:
    <<: *pgbr
    command: [worker]
    environment:
      <<: [*environment, *without-web-secrets]
    # Must exceed SHUTDOWN_GRACE_SECONDS (30) plus 20 s for requeuing jobs.
    stop_grace_period: 60s
    depends_on:
      migrate: {condition: service_completed_successfully}

volumes:
  database:
  objects:
  state:
