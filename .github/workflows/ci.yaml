name: CI

on:
  push:
    branches: [main]
  pull_request:
  workflow_call:

permissions:
  contents: read

concurrency:
  group: ci-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  ci:
    runs-on: ubuntu-24.04
    container:
      image: rust:1.100-trixie
      # Tests create namespaces and mounts.
      options: --privileged --init --shm-size=1g
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: ./.github/actions/setup
      - run: .ci/run

  # The two commands of the README, as a user who is not root and has the default limit of macOS on open files.
  platforms:
    strategy:
      fail-fast: false
      matrix:
        # Both runners are ARM64.
        runner: [macos-15, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - run: rustup toolchain install 1.100 --profile minimal && rustup default 1.100
      - name: Run the tests
        run: |
          ulimit -Sn 256
          cargo xtask test
      - name: Start one node
        run: |
          ulimit -Sn 256
          cargo build
          cargo run -- dev &
          trap 'kill $!' EXIT
          curl --fail --silent --show-error --retry 30 --retry-delay 1 --retry-all-errors http://127.0.0.1:8000/
      - name: Run a drill on a playground
        run: |
          ulimit -Sn 256
          cargo run -- drill region-loss --trials 1 --rate 20
