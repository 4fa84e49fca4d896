# The make targets of .ci/run, one job each. `make lint-workflows` checks this file.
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
  PYTEST_ADDOPTS: --reruns 1 --max-suite-reruns 3 --rerun-show-tracebacks

jobs:
  debian:
    name: ${{ matrix.command }} (Python ${{ matrix.python }})
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    strategy:
      fail-fast: false
      matrix:
        include:
          - {python: "3.11", command: make lint type lint-workflows}
          - {python: "3.11", command: make test}
          - {python: "3.12", command: make test}
          - {python: "3.13", command: make test}
          - {python: "3.14", command: make test}
          - {python: "3.11", command: make test-slow}
          - {python: "3.11", command: make test-release}
          - {python: "3.11", command: make test-wheel}
          - {python: "3.11", command: make test-containers}
          - {python: "3.11", command: make test-fresh}
          - {python: "3.11", command: make test-install}
          - {python: "3.11", command: make property}
          - {python: "3.11", command: make stories SEED=1}
          - {python: "3.11", command: make fuzz SECONDS_EACH=1}
          - {python: "3.11", command: make test-client}
    container:
      image: python:${{ matrix.python }}-bookworm
      # The tests mount, create namespaces and run a container engine.
      options: --privileged --init
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0 # earlier releases are unpacked from the history
          persist-credentials: false
      - uses: mamba-org/setup-micromamba@v2 # for conda-forge's cosign, actionlint and Python
        with:
          micromamba-binary-path: /usr/local/bin/micromamba
          init-shell: none
      - name: Let git accept the checkout, which belongs to the runner's account
        run: chown -R 0:0 .
      - run: tools/install_test_packages.sh
      - run: make test-tools
      - run: ${{ matrix.command }}

  ubuntu:
    name: the lab and the chain on Ubuntu
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - run: sudo CI=true make lab
      - run: sudo CI=true make test ARGS=tests/e2e/test_chain.py
