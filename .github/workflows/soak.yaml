name: Soak

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

defaults:
  run:
    shell: bash

jobs:
  tests:
    runs-on: ubuntu-24.04
    container:
      image: rust:1.100-trixie
      # Tests create namespaces and mounts.
      options: --privileged --init --shm-size=1g
    timeout-minutes: 300
    strategy:
      fail-fast: false
      matrix:
        shard: [1, 2, 3, 4, 5, 6, 7, 8]
    env:
      RELEASED_REF: ${{ vars.RELEASED_REF }}
      SHARD: ${{ matrix.shard }}/${{ strategy.job-total }}
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
          fetch-depth: 0
      - uses: ./.github/actions/setup
        with:
          packages: >-
            buildah crun default-jdk-headless fish golang-github-aws-aws-sdk-go-v2-dev haproxy lintian
            man-db openssh-server prometheus sudo systemd zsh
      - uses: mamba-org/setup-micromamba@v3
        with:
          micromamba-binary-path: /usr/local/bin/micromamba
          init-shell: none
      - name: Install the tools that Debian lacks
        run: |
          micromamba create --yes --prefix /opt/tools --channel conda-forge \
            etcd go-nocgo kubernetes-client=1.34 kubernetes-helm kubernetes-server=1.34
          ln -s /opt/tools/bin/{etcd,go,helm,kube*} /usr/local/bin
          npm install --global azurite@3.38.0
      - name: Build the earlier release
        if: env.RELEASED_REF != ''
        run: |
          git worktree add --detach /opt/released "$RELEASED_REF"
          cd /opt/released
          cargo build --release --locked --package meridian
      - name: Run every test of the shard
        run: cargo xtask soak --once --shard "$SHARD" ${RELEASED_REF:+--released /opt/released/target/release/meridian}
      - uses: actions/upload-artifact@v7
        if: always()
        with:
          name: soak-${{ matrix.shard }}
          path: target/debug/soak

  simulation:
    runs-on: ubuntu-24.04
    container: rust:1.100-trixie
    timeout-minutes: 240
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      # Each run starts at a random seed.
      - run: cargo xtask soak --simulation --minutes 120
      - uses: actions/upload-artifact@v7
        if: always()
        with:
          name: simulation
          path: target/debug/soak
