#!/usr/bin/env bash
# The golden transcripts over HTTP: against `dev`; with `region`, also through one node of a region of
# three; with `every-node`, for long runs, through each of them. On a machine that is otherwise at rest:
# the transcripts read what they wrote, some of it eventually consistent, so that a follower that lags
# would show as a difference.
# GOLDEN may name a built binary of `cargo xtask golden`.
# Usage: tests/golden/run.sh PATH_OF_MERIDIAN [region|every-node]
set -euo pipefail
program=$(realpath "$1")
case ${2:-} in
  "") nodes=() ;;
  region) nodes=(1) ;;
  every-node) nodes=(0 1 2) ;;
  *) echo "region or every-node, not $2" >&2 && exit 2 ;;
esac
source "$(dirname "$0")/../servers.sh"
cd "$(dirname "$0")/../.."

golden() { if [[ -n ${GOLDEN:-} ]]; then "$GOLDEN" "$@"; else cargo xtask golden "$@"; fi; }

start_dev dev --in-memory
echo "-- dev"
golden --url "$endpoint"

if [[ ${#nodes[@]} == 0 ]]; then exit 0; fi
start_playground region --regions golden-1
for node in "${nodes[@]}"; do
  echo "-- a region of three nodes, through node $((node + 1))"
  golden --url "http://127.0.0.1:$((base_port + node))"
done
