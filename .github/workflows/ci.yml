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
      image: debian:bookworm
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
