# The checks that CONTRIBUTING.md describes. None of them needs a hosting service.
name: CI

on:
  push:
    branches: [main]
  pull_request:
  schedule:
    - cron: "17 3 * * 1"
  workflow_dispatch:
  workflow_call: # from release.yml

permissions:
  contents: read

jobs:
  lanes:
    runs-on: ubuntu-latest
    timeout-minutes: 5
    outputs:
      jobs: ${{ steps.list.outputs.jobs }}
    steps:
      - uses: actions/checkout@v7
      - id: list
        shell: bash
        run: |
          jobs=$(.ci/run --jobs | jq -Rnc '[inputs]')
          echo "jobs=$jobs" >> "$GITHUB_OUTPUT"

  lane:
    name: ${{ matrix.lane }}
    needs: lanes
    strategy:
      fail-fast: false
      matrix:
        lane: ${{ fromJSON(needs.lanes.outputs.jobs) }}
    runs-on: ubuntu-latest
    timeout-minutes: 45 # above the limit in .ci/run, which reports a lane that hangs
    steps:
      - uses: actions/checkout@v7
      - uses: ./.github/actions/setup
      - run: .ci/run ${{ matrix.lane }}

  platforms:
    if: github.ref_type != 'tag' # a release waits only for Linux, the one fully tested system
    strategy:
      fail-fast: false
      matrix:
        os: [windows-latest, macos-latest, macos-15-intel]
    runs-on: ${{ matrix.os }}
    timeout-minutes: 45
    steps:
      - uses: actions/checkout@v7
      - uses: actions/setup-python@v7
        with:
          python-version: "3.13"
      - run: python -m pip install -e ".[demo,dev,docs]"
      - run: python -m pytest -n 3 --dist loadgroup --tier quick
      - run: python -m pytest -n 2 tests/platforms
        if: ${{ !cancelled() }}

  parts:
    if: github.event_name == 'schedule' || github.event_name == 'workflow_dispatch'
    runs-on: ubuntu-latest
    outputs:
      sessions: ${{ steps.list.outputs.sessions }}
    steps:
      - uses: actions/checkout@v7
      - id: list
        run: |
          sessions=$(pipx run --spec 'nox[uv]' nox --list --json --tags all extra | jq -c 'map(.session)')
          echo "sessions=$sessions" >> "$GITHUB_OUTPUT"

  test-all: # one job for each part, because together they exceed the time limit of a job
    needs: parts
    strategy:
      fail-fast: false
      matrix:
        session: ${{ fromJSON(needs.parts.outputs.sessions) }}
    runs-on: ubuntu-latest
    timeout-minutes: 45
    steps:
      - uses: actions/checkout@v7
        with:
          fetch-depth: 0 # the code of the previous release comes from the history
      - uses: ./.github/actions/setup
      - uses: mamba-org/setup-micromamba@v3
      - run: sudo apt-get update && sudo apt-get install -y redis-server
      - run: sudo apt-get install -y --no-install-recommends wine wine64 binutils-mingw-w64-x86-64
        if: startsWith(matrix.session, 'wine')
      - run: | # the tests kill and restart the server, so it runs outside the container
          container=$(docker create ghcr.io/tursodatabase/libsql-server:v0.24.32)
          sudo docker cp "$container:/bin/sqld" /usr/local/bin/sqld
        if: startsWith(matrix.session, 'libsql')
      - run: sudo sysctl kernel.apparmor_restrict_unprivileged_userns=0 # for a network namespace
        if: startsWith(matrix.session, 'agents')
      - run: make nox ARGS="--session \"$SESSION\""
        env:
          SESSION: ${{ matrix.session }}

  django-prerelease:
    if: github.event_name == 'schedule' || github.event_name == 'workflow_dispatch'
    runs-on: ubuntu-latest
    timeout-minutes: 45
    steps:
      - uses: actions/checkout@v7
      - uses: ./.github/actions/setup
      - run: make nox ARGS="--session django-prerelease"
