#!/usr/bin/env bash
# Installs the clients of journeys.sh into a folder. Needs Python 3 with venv, Node.js 26 or newer
# with npm, and cargo. With `tls` the one in Rust speaks it too, which takes longer to build; `no-rust` omits it.
# Usage: tests/sdk/prepare.sh FOLDER [tls|no-rust]
set -euo pipefail
here=$(cd "$(dirname "$0")" && pwd)
source "$here/../servers.sh"

in_python() {
  python3 -m venv "$1"
  "$1/bin/pip" install --quiet --disable-pip-version-check -r "$here/requirements.txt"
}

in_javascript() {
  cd "$1/js"
  npm ci --silent --no-audit --no-fund
}

in_rust() {
  local target="${CARGO_TARGET_DIR:-$here/../../target}/sdk"
  cargo build --quiet --locked --manifest-path "$here/rust/Cargo.toml" --target-dir "$target" "${features[@]}"
  cp "$target/debug/first-table" "$1/bin/"
}

features=()
if [[ ${2:-} == tls ]]; then features=(--features tls); fi
mkdir -p "$1/bin"
cp -R "$here/js" "$1/js"
beside in_python "$1"
beside in_javascript "$1"
if [[ ${2:-} != no-rust ]]; then beside in_rust "$1"; fi
together
