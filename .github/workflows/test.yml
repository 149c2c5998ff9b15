# Runs every deterministic test, as `make test-all` does, divided into jobs.
name: test

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

jobs:
  without-root:
    runs-on: ubuntu-24.04
    timeout-minutes: 45
    strategy:
      fail-fast: false
      matrix:
        target: [test, test-slow]
    steps:
      - uses: actions/checkout@v7
        with:
          fetch-depth: 0  # the compatibility tests read the commits of earlier releases
          persist-credentials: false
      - uses: actions/setup-python@v7
        with:
          python-version-file: .python-version
      - run: make ${{ matrix.target }}

  # These tests need the packages of Debian 12, and root for namespaces and loop devices.
  system:
    runs-on: ubuntu-24.04
    timeout-minutes: 150  # in the second tier, the full drill for keys runs after the other tests
    strategy:
      fail-fast: false
      matrix:
        target: [test-system, test-extended]
    container:
      image: python:3.15-slim-bookworm
      options: --privileged --init --volume /dev:/dev --volume /tmp
    steps:
      - run: apt-get update && apt-get install --yes --no-install-recommends ca-certificates git make python3
      - uses: actions/checkout@v7
        with:
          fetch-depth: 0
          persist-credentials: false
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - uses: mamba-org/setup-micromamba@v2  # the tests of the chart install Helm with it
        with:
          init-shell: none
      - run: make ${{ matrix.target }}

  # No server runs on these platforms, so the client is tested against a scripted one.
  client:
    runs-on: ${{ matrix.system }}
    timeout-minutes: 15
    strategy:
      fail-fast: false
      matrix:
        include:
          - system: macos-15
            tests: not local
          - system: windows-2025
            tests: not local and not forked
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: actions/setup-python@v7
        with:
          python-version-file: .python-version
      - run: python -m pip install --constraint requirements.lock ./client aiohttp anyio pytest pytest-timeout trustme
      - run: python -m pytest --noconftest --timeout 120 tests/integration/client/test_python_client_calls.py -k "${{ matrix.tests }}"
