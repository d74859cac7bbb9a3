# Builds the files of a release and keeps them as artifacts of the run. It pushes to no registry.
name: Release

on:
  push:
    tags: ["v[0-9]+.[0-9]+.[0-9]+"]

permissions:
  contents: read

defaults:
  run:
    shell: bash

jobs:
  package:
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - name: Check that the package and the chart have the tag's version
        run: |
          set -x
          version=${GITHUB_REF_NAME#v}
          grep -Fx "__version__ = \"$version\"" pgbr/__init__.py
          grep -Fx "version: $version" deploy/helm/pgbr/Chart.yaml
          grep -Fx "appVersion: \"$version\"" deploy/helm/pgbr/Chart.yaml
      - uses: actions/setup-python@v6
        with:
          python-version-file: .python-version
      - name: Build the wheel
        run: python3 -m pip wheel --no-deps --wheel-dir dist .
      - name: Build the chart
        run: |
          helm lint --strict deploy/helm/pgbr
          helm package --destination dist deploy/helm/pgbr
      - uses: actions/upload-artifact@v6
        with:
          name: wheel-and-chart
          path: dist
          if-no-files-found: error

  image:
    needs: package
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 45
    strategy:
      fail-fast: false
      matrix:
        include:
          - {architecture: amd64, runner: ubuntu-24.04}
          - {architecture: arm64, runner: ubuntu-24.04-arm}
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - name: Build the image, and run the demo in it
        run: |
          version=${GITHUB_REF_NAME#v}
          docker build --pull --tag "pgbr:$version" .
          docker run --rm --network none "pgbr:$version" pgbr demo
          mkdir dist
          docker save "pgbr:$version" | gzip > "dist/pgbr-image-$version-${{ matrix.architecture }}.tar.gz"
      - uses: actions/upload-artifact@v6
        with:
          name: image-${{ matrix.architecture }}
          path: dist
          if-no-files-found: error
          compression-level: 0
