# Every nox session, and Django's pre-releases. GitHub disables a workflow that has a schedule after
# 60 days without activity, so the checks of pull requests are in another file.
name: Weekly

on:
  schedule:
    - cron: "17 3 * * 1"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  parts:
    runs-on: ubuntu-24.04
    outputs:
      sessions: ${{ steps.list.outputs.sessions }}
    steps:
      - uses: actions/checkout@v7
      - uses: actions/setup-python@v7
        with:
          python-version-file: .python-version
      - id: list
        run: |
          python -m pip install --quiet "nox[uv]"
          sessions=$(nox --list --json --tags all extra | jq -c 'map(.session)')
          echo "sessions=$sessions" >> "$GITHUB_OUTPUT"

  test-all: # one job for each part, because together they exceed the time limit of a job
    needs: parts
    strategy:
      fail-fast: false
      matrix:
        session: ${{ fromJSON(needs.parts.outputs.sessions) }}
    runs-on: ubuntu-24.04
    timeout-minutes: 45
    steps:
      - uses: actions/checkout@v7
        with:
          fetch-depth: 0 # the code of the previous release comes from the history
      - uses: ./.github/actions/setup
      - uses: mamba-org/setup-micromamba@v3
      - run: sudo apt-get update && sudo apt-get install -y redis-server
      - run: sudo apt-get install -y --no-install-recommends wine wine64
        if: startsWith(matrix.session, 'wine')
      - run: sudo apt-get install -y --no-install-recommends exim4-daemon-light
        if: startsWith(matrix.session, 'exim')
      - uses: actions/setup-python@v7
        with:
          python-version: "3.15t"
        if: startsWith(matrix.session, 'free-threaded')
      - run: | # PostGIS for the runner's PostgreSQL, and GDAL for Django
          version=$(find /usr/lib/postgresql -path '*/bin/initdb' | cut -d/ -f5 | sort -n | tail -1)
          sudo apt-get install -y --no-install-recommends "postgresql-$version-postgis-3" gdal-bin
        if: startsWith(matrix.session, 'engines')
      - run: | # the tests kill and restart the server, so it runs outside the container
          container=$(docker create ghcr.io/tursodatabase/libsql-server:v0.24.32)
          sudo docker cp "$container:/bin/sqld" /usr/local/bin/sqld
        if: startsWith(matrix.session, 'libsql')
      - run: make nox ARGS="--session \"$SESSION\""
        env:
          SESSION: ${{ matrix.session }}

  django-prerelease:
    runs-on: ubuntu-24.04
    timeout-minutes: 45
    steps:
      - uses: actions/checkout@v7
      - uses: ./.github/actions/setup
      - run: make nox ARGS="--session django-prerelease"
