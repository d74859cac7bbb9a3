name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: true

defaults:
  run:
    shell: bash

jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    strategy:
      fail-fast: false
      matrix:
        part: [1, 2, 3, 4]
    # .ci/run needs root and Debian's packages. The tests kill processes, whose children an init must reap.
    # They inspect other accounts' processes (SYS_PTRACE), and mount small disks (SYS_ADMIN), which Docker's
    # AppArmor profile also forbids.
    container:
      image: python:3.14-slim-bookworm
      options: --init --shm-size 2g --cap-add SYS_PTRACE --cap-add SYS_ADMIN --security-opt apparmor=unconfined
    steps:
      - name: Install Git
        run: |
          apt-get update -q
          apt-get install -y -q --no-install-recommends ca-certificates git procps
          git config --system --add safe.directory "$GITHUB_WORKSPACE"
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0 # The upgrade tests run released commits.
          persist-credentials: false
      - run: .ci/run --ci ${{ matrix.part }}/${{ strategy.job-total }}

  image:
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    strategy:
      fail-fast: false
      matrix:
        include:
          - {variant: full, network: none}
          - {variant: slim, network: bridge} # It downloads the embedded server.
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: docker build --build-arg VARIANT=${{ matrix.variant }} --tag pgbr .
      - name: Start the image
        timeout-minutes: 5
        run: |
          docker run --detach --name pgbr --read-only --cap-drop ALL --network ${{ matrix.network }} \
            --stop-timeout 60 --volume pgbr:/var/lib/pgbr pgbr
          until docker exec pgbr /app/deploy/container/healthy && docker logs pgbr | grep '^Dashboard:'; do
            test "$(docker inspect --format '{{.State.Running}}' pgbr)" = true
            sleep 2
          done
      - run: docker exec pgbr pgbr demo
      - name: Check the servers and extensions
        if: matrix.variant == 'full'
        run: |
          majors=$(sed -n 's/^ARG PG_MAJORS="\(.*\)"/\1/p' Dockerfile)
          for major in $majors; do
            docker exec pgbr "/usr/lib/postgresql/$major/bin/postgres" --version
            docker exec pgbr ls -L "/usr/share/postgresql/$major/extension/"{vector,postgis}.control
          done
      - name: Stop the image
        run: |
          docker stop pgbr
          test "$(docker wait pgbr)" = 0
      - if: failure()
        run: docker logs pgbr

  # This job has not been run yet. See "What is tested" in docs/install.md.
  compose:
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - name: Start the services
        timeout-minutes: 20
        run: |
          deploy/container/make-env
          docker compose up --detach --build
          for service in web worker; do
            until docker compose exec -T "$service" /app/deploy/container/healthy; do sleep 2; done
          done
      - name: Back up and restore a database
        run: |
          sql() { docker compose exec -T db psql --username pgbr --dbname "$1" -At --command "$2"; }
          pgbr() { docker compose exec -T web pgbr "$@"; }
          password=$(sed -n 's/^POSTGRES_PASSWORD=//p' .env)
          checksum="SELECT md5(string_agg(code, '' ORDER BY id)) FROM orders"

          sql pgbr "CREATE DATABASE shop"
          sql shop "CREATE TABLE orders AS SELECT id, md5(id::text) AS code FROM generate_series(1, 10000) id"
          pgbr user login-link > /dev/null # This creates the first user.
          echo "postgresql://pgbr:$password@db:5432/shop" | pgbr database add shop --url -
          pgbr backup shop
          pgbr restore latest:shop --into shop --as shop_copy
          original=$(sql shop "$checksum")
          restored=$(sql shop_copy "$checksum")
          test "$restored" = "$original"
      - if: failure()
        run: docker compose logs
      - if: always()
        run: docker compose down --volumes
