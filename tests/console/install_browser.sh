#!/usr/bin/env bash
# Prints the path of Chromium. If it is missing, installs Debian's package first, which needs root.
set -euo pipefail
if ! command -v chromium; then
  if [[ $EUID != 0 ]] || ! command -v apt-get >/dev/null; then
    echo "The browser tests need the program chromium on PATH. On Debian: sudo $0" >&2
    exit 1
  fi
  export DEBIAN_FRONTEND=noninteractive
  { apt-get update -qq && apt-get install -yqq --no-install-recommends chromium fonts-dejavu-core; } >&2
  command -v chromium
fi
