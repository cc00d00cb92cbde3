#!/usr/bin/env bash
# Processor time for each request, on one node and on three, beside a bare hyper server:
#   tests/bench/run.sh PROGRAM [OTHER_PROGRAM ...]
# A program is a release build of meridian, or `dynoxide` (cargo install dynoxide-rs). They take short turns under
# each load; the table has the medians of three rounds. Takes four minutes for each program.
# Nothing else should run on the machine.
# What TLS, signatures with policies, and encryption at rest add on one node:
#   tests/bench/run.sh --secured PROGRAM
# Throughput with 4, 16 and 256 partitions, and CPU time at a moderate rate. A program can also be `etcd`:
#   tests/bench/run.sh --cluster PROGRAM [OTHER_PROGRAM ...]
# `--cluster-once` runs one round instead of three. etcd is called over gRPC, with the same keys.
# Throughput before and after 256 partitions are split into 2,048:
#   tests/bench/run.sh --split PROGRAM [OTHER_PROGRAM ...]
set -euo pipefail
[ $# -gt 0 ] || { sed -n '2,13s/^# //p' "$0"; exit 2; }
if [ "$1" = --secured ]; then exec python3 "$(dirname "$0")/secured.py" "$2"; fi
manifest="$(dirname "$0")/Cargo.toml"
cargo build --release --quiet --manifest-path "$manifest"
exec cargo run --release --quiet --manifest-path "$manifest" -- "$@"
