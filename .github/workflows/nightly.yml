# The parts of `make test-all` on one commit, one job each, and pip-audit. `make lint-workflows` checks this file.
name: Nightly

on:
  schedule:
    - cron: "23 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

defaults:
  run:
    shell: bash

jobs:
  audit:
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - run: make audit

  part:
    name: ${{ matrix.part }}
    runs-on: ubuntu-24.04
    timeout-minutes: 150
    strategy:
      fail-fast: false
      max-parallel: 12 # a free account runs 20 jobs at once, and pull requests need some
      matrix:
        part:
          - gate
          - variants
          - on-etcd
          - training
          - other-software
          - applications
          - releases
          - containers
          - new-docker
          - rootless
          - year
          - machine
          - new-etcd
          - newest-dependencies
          - features
          - arm64
          - readme
          - faults
          - stories
          - simulation
          - bad-days
          - fuzz
          - scale
          - mutants
          - node-model
    container: # ci.yml has the reasons
      image: buildpack-deps:bookworm
      options: --privileged --init --cgroupns=host
      volumes: [/var/tmp]
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0
          persist-credentials: false
      - uses: ./.github/actions/set-up
      - name: Download the etcd releases that Debian does not package
        if: matrix.part == 'new-etcd'
        run: |
          for version in 3.6.14 3.7.1; do
            name=etcd-v$version-linux-amd64
            curl -fsSL "https://github.com/etcd-io/etcd/releases/download/v$version/$name.tar.gz" | tar -xz -C /opt
            echo "STRONGROOM_TEST_ETCD_3${version:2:1}=/opt/$name/etcd" >>"$GITHUB_ENV"
          done
      - run: mkdir -p build && make test-all PARTS="${{ matrix.part }}" 2>&1 | tee build/output.log
      - if: always()
        uses: actions/upload-artifact@v4
        with:
          name: ${{ matrix.part }}
          path: |
            build/output.log
            build/faults
            build/stories
            build/simulate
            build/fuzz
          retention-days: 30
