# The checks of every change, as CONTRIBUTING.md describes them.
name: CI

on:
  push:
    branches: [main]
  pull_request:
  workflow_dispatch:
  workflow_call: # from release.yml

permissions:
  contents: read

jobs:
  lanes:
    runs-on: ubuntu-24.04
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
    runs-on: ubuntu-24.04
    timeout-minutes: 45 # above the limit in .ci/run, which reports a lane that hangs
    steps:
      - uses: actions/checkout@v7
        with:
          fetch-depth: 0 # the code of the previous release comes from the history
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
          python-version-file: .python-version
      - run: python -m pip install -e . --group dev
      - run: python -m pytest -n 3 --dist loadgroup --tier quick
      - run: python -m pytest -n 2 tests/platforms
        if: ${{ !cancelled() }}
