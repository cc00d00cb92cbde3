name: Set up
description: Installs what the builds and tests need in the Rust image.
inputs:
  packages:
    description: Further Debian packages.
    default: ""
runs:
  using: composite
  steps:
    - shell: bash
      env:
        DEBIAN_FRONTEND: noninteractive
        PACKAGES: ${{ inputs.packages }}
      run: |
        # The checkout belongs to the runner's user.
        git config --system --add safe.directory "$GITHUB_WORKSPACE"
        rustup component add clippy rustfmt
        apt-get update -qq
        xargs apt-get install -yqq --no-install-recommends iproute2 lsof nftables python3-venv strace <<<"$PACKAGES"
    - uses: actions/setup-node@v7
      with:
        node-version: 26
