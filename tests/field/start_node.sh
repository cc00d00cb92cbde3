#!/usr/bin/env bash
# Starts the node NODE_ID of a field again, as an init system does: what drills call.
set -euo pipefail
source "$(dirname "$0")/hosts.sh"
for address in "${NODES[@]}"; do
  if [[ "$(id_of "$address")" == "$NODE_ID" ]]; then
    start_node "$address"
    note_processes
    exit
  fi
done
echo "there is no node $NODE_ID" >&2
exit 1
