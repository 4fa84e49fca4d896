# The gate, and the README's commands on Ubuntu. `make lint-workflows` checks this file.
name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

defaults:
  run:
    shell: bash

env:
  SEED: 1 # a fresh seed could fail a pull request for a fault that it did not bring

jobs:
  gate:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    container:
      image: buildpack-deps:bookworm
      # The tests mount, create namespaces and run a container engine. With cgroup v2, that engine cannot create its
      # cgroups below one that has processes, such as this container's; the host's root cgroup is exempt.
      options: --privileged --init --cgroupns=host
      # The container's root is an overlay, on which the tests' engine cannot keep its layers.
      volumes: [/var/tmp]
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0 # earlier releases are unpacked from the history
          persist-credentials: false
      - uses: ./.github/actions/set-up
        with:
          save-cache: "true"
      - run: .ci/run

  without-root:
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - uses: actions/setup-python@v5 # it reads .python-version
      - uses: actions/cache@v4
        with:
          path: ~/.cache/pip
          key: ubuntu-${{ hashFiles('requirements.lock', 'tools/locks/*.lock') }}
      # Without CI, as on a laptop: what needs root or a user namespace is skipped.
      - run: env -u CI make lab
      - run: env -u CI make test-standalone

  ubuntu-as-root:
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - uses: actions/setup-python@v5
      - uses: actions/cache/restore@v4
        with:
          path: ~/.cache/pip
          key: ubuntu-${{ hashFiles('requirements.lock', 'tools/locks/*.lock') }}
      - name: Give root the cache; pip uses none that belongs to another account
        run: mkdir -p ~/.cache/pip && sudo cp -r ~/.cache/pip /var/cache/pip
      - run: sudo CI=true PIP_CACHE_DIR=/var/cache/pip make lab PYTHON="$(command -v python3)"
      - run: sudo CI=true PIP_CACHE_DIR=/var/cache/pip make test SEED="$SEED" ARGS=tests/main_job
