#!/usr/bin/env bash
# Renders deploy/topology.toml with the security features off, and runs it on nine hosts in network
# namespaces. It initializes the cluster, runs unmodified clients in every region, kills and stops a leader's
# node, drops the packets of a region, and replaces a node with an empty one. All replicas must be equal at
# the end. test_field.py runs this script, and sets FIELD to an empty folder. SDK_CLIENTS may name a folder
# from tests/sdk/prepare.sh.
# Usage: tests/field/run.sh PATH_OF_MERIDIAN TRIALS_OF_NODE_LOSS TRIALS_OF_REGION_LOSS
set -euo pipefail
here=$(cd "$(dirname "$0")" && pwd)
export PROGRAM CONFIGS FIELD
PROGRAM=$(realpath "$1")
: "${FIELD:?must name an empty folder}"
CONFIGS=$FIELD/out/hosts
sdk=${SDK_CLIENTS:-$FIELD/clients}
node_trials=$2
region_trials=$3
source "$here/hosts.sh"

stop() {
  local status=$?
  for file in "$FIELD"/*.pid; do kill "$(cat "$file")" 2>/dev/null || true; done
  sleep 3
  for file in "$FIELD"/*.pid; do kill -9 "$(cat "$file")" 2>/dev/null || true; done
  remove_hosts
  if [[ $status -ne 0 ]]; then tail -n 5 "$FIELD"/*.err >&2; fi
}
trap stop EXIT

step() { printf '\n-- %s\n' "$*"; }
clients() { ip netns exec "$CLIENTS" "$@"; }
C=(--cluster "$FIELD/cluster.json" --cluster-secret-file "$FIELD/cluster.secret")
meridian() { clients "$PROGRAM" "$@" "${C[@]}"; }
render() {
  "$PROGRAM" deploy render "$FIELD/topology.toml" --out "$FIELD/out"
  cp "$FIELD/out/cluster.json" "$FIELD"
}

step "the units"
systemd-analyze verify "$here"/../../deploy/systemd/*.{service,timer}

step "the clients are installed"
if [[ ! -d $sdk ]]; then "$here/../sdk/prepare.sh" "$sdk"; fi

step "nine hosts, nine nodes"
{
  printf '%s = false\n' tls access_keys encryption_at_rest node_settings.auto_join
  echo "archive = \"$FIELD/archive\""
  echo 'routers = ["127.0.0.1"]'
  grep -v '^archive\|^routers' "$here/../../deploy/topology.toml"
} >"$FIELD/topology.toml"
render
mkdir "$FIELD/archive"
make_hosts
cp "$FIELD/out/secrets/cluster.secret" "$FIELD"
for address in "${NODES[@]}"; do start_node "$address"; done
note_processes
await 30 meridian admin cluster init --nodes 9
for address in "${NODES[@]}"; do await 30 clients curl -sf "http://$address:8100/health/ready"; done
MERIDIAN_STATE_FILE="$FIELD/router.json" MERIDIAN_CLUSTER_SECRET_FILE="$FIELD/cluster.secret" \
  setsid ip netns exec "$CLIENTS" "$PROGRAM" router --config "$CONFIGS/127.0.0.1/router.toml" \
  >"$FIELD/router.out" 2>"$FIELD/router.err" </dev/null &
echo $! >"$FIELD/router.pid"
await 30 clients curl -sf http://127.0.0.1:8100/health/ready
meridian admin status

step "unmodified clients, through nodes and through the router"
replicas=(eu-west-1=http://10.2.0.12:8000 ap-northeast-1=http://10.3.0.13:8000)
clients "$here/../sdk/journeys.sh" "$sdk" http://10.1.0.11:8000 "${replicas[@]}"
clients "$here/../sdk/journeys.sh" "$sdk" http://127.0.0.1:8000 "${replicas[@]}"

for fault in kill stop; do
  step "node-loss, $fault, $node_trials trials"
  meridian drill node-loss --yes --fault "$fault" --rate 100 --trials "$node_trials" --report "$FIELD/node-$fault" \
    --start-node "$here/start_node.sh"
done

step "region-loss by dropped packets, $region_trials trials"
meridian drill region-loss --yes --fault blackhole-net --rate 100 --trials "$region_trials" \
  --report "$FIELD/region-loss" --start-node "$here/start_node.sh"

step "node 2 is gone for good, an empty one takes its place"
# The clients and the drills have deleted their tables.
clients "$PROGRAM" bench --endpoint http://10.1.0.11:8000 --duration 2s --rate 100
old=$(cat "$FIELD/node-2.pid")
kill -9 "$old"
# Its sockets are its own until it has ended, as a zombie or wholly.
ended() { [[ ! -e /proc/$old/stat || $(sed 's/.*) //' "/proc/$old/stat") == Z* ]]; }
await 10 ended
rm -r "$FIELD/node-2.pid" "$FIELD/data-2"
one=(--endpoint http://10.1.0.11:8100 --cluster-secret-file "$FIELD/cluster.secret")
# If node 2 led a control group, a command that is still sent to it has an unknown outcome.
noticed() {
  clients "$PROGRAM" admin status "${one[@]}" --output json | python3 -c '
import json, sys
assert [node["alive"] for node in json.load(sys.stdin)["nodes"] if node["id"] == 2] == [False]'
}
await 30 noticed
clients "$PROGRAM" admin node remove 2 "${one[@]}"
sed -i 's/"10.1.0.12",/& id = 10,/' "$FIELD/topology.toml"
render
start_node 10.1.0.12
note_processes
await 30 clients "$PROGRAM" admin node add 10 "${one[@]}"
whole() {
  meridian admin status --output json | python3 -c '
import json, sys
partitions = [p for p in json.load(sys.stdin)["partitions"] if p["region"] == "us-east-1"]
sets = [p["replicas"] for p in partitions]
assert partitions and all(len(r) == 3 and 10 in r and p["leader"] for r, p in zip(sets, partitions))'
}
await 60 whole
await 30 clients curl -sf http://10.1.0.12:8100/health/ready

step "everything is equal"
meridian verify
