name: Exhaustive tests

on:
  schedule:
    - cron: "17 2 * * 0"
  workflow_dispatch:

permissions:
  contents: read

defaults:
  run:
    shell: bash

jobs:
  test:
    runs-on: ubuntu-24.04
    # The tests take about four hours on two slow cores. Hosted runners allow six.
    timeout-minutes: 360
    # As in ci.yml, but privileged: the tests of the image and the chart create namespaces and mounts.
    container:
      image: python:3.14-slim-bookworm
      options: --init --shm-size 2g --privileged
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
      - run: .ci/run --all
