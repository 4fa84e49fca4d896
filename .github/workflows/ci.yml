# The parts of `make test-all`, one job each. `make lint-workflows` checks this file.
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

jobs:
  debian:
    name: ${{ matrix.part }} (Python ${{ matrix.python }})
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    strategy:
      fail-fast: false
      matrix:
        python: ["3.11"]
        part:
          - static
          - quick
          - servers
          - slow
          - end-to-end
          - hostile
          - alone
          - containers
          - release
          - upgrade
          - stories
          - simulate
          - package
          - newest-python
          - no-root
          - installed
          - year
          - extended
          - extended-containers
          - extended-release
          - new-docker
          - rootless
          - new-etcd
          - arm64
          - features
          - inputs
          - random
          - mutants
          - readme
          - readme-no-root
        include:
          - {python: "3.12", part: quick servers end-to-end hostile}
          - {python: "3.13", part: quick servers end-to-end hostile}
          - {python: "3.14", part: quick servers end-to-end hostile}
          - {python: "3.15", part: quick servers end-to-end hostile}
    container:
      image: python:${{ matrix.python }}-bookworm
      # The tests mount, create namespaces and run a container engine.
      options: --privileged --init
      # The container's root is an overlay, on which the tests' engine cannot keep its layers.
      volumes: [/var/tmp]
    env:
      PYTHON: python3 # the image's, not Debian's
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0 # earlier releases are unpacked from the history
          persist-credentials: false
      - uses: mamba-org/setup-micromamba@v3 # for conda-forge's cosign, actionlint and Python
        with:
          micromamba-binary-path: /usr/local/bin/micromamba
          init-shell: none
      - name: Let git accept the checkout, which belongs to the runner's account
        run: chown -R 0:0 .
      - run: tools/install_test_packages.sh
      - run: make test-tools
      - name: Download the etcd releases that Debian does not package
        if: matrix.part == 'new-etcd'
        run: |
          for version in 3.6.14 3.7.1; do
            name=etcd-v$version-linux-amd64
            curl -fsSL "https://github.com/etcd-io/etcd/releases/download/v$version/$name.tar.gz" | tar -xz -C /opt
            echo "STRONGROOM_TEST_ETCD_3${version:2:1}=/opt/$name/etcd" >>"$GITHUB_ENV"
          done
      - run: make test-all PARTS="${{ matrix.part }}"

  ubuntu:
    name: the lab and the chain on Ubuntu
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - run: sudo CI=true make lab
      - run: sudo CI=true make test ARGS=tests/main_job/test_chain.py
