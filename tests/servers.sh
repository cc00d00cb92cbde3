# shellcheck shell=bash disable=SC2034,SC2154
# Servers that a test starts, in a folder that goes with them, and what runs against them side by side.
# Sourced by the scripts of tests, whose `program` is the one that is started.
tests=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
work=$(mktemp -d)
# The user's commands must not find these servers, and these scripts must not find the user's cluster.
export MERIDIAN_EXPLICIT_CLUSTER=1
running=()
sides=()
stop() {
  # What still ran beside the one that failed.
  for number in "${!sides[@]}"; do cat "$work/side-$number"; done
  for pid in "${running[@]}"; do kill "$pid" 2>/dev/null || true; done
  for pid in "${running[@]}"; do wait "$pid" 2>/dev/null || true; done
  rm -rf "$work"
}
trap stop EXIT

# Starts the program and waits until it prints a line that matches, for 5 minutes at most.
# What it prints is in $work/NAME.out. Usage: start NAME LINE WORD...
start() {
  local name=$1 line=$2
  shift 2
  "$program" "$@" >"$work/$name.out" 2>"$work/$name.err" &
  running+=($!)
  for _ in $(seq 3000); do
    if grep -q "$line" "$work/$name.out"; then return; fi
    kill -0 $! 2>/dev/null || break
    sleep 0.1
  done
  echo "$name never printed: $line" >&2
  cat "$work/$name.out" "$work/$name.err" >&2
  return 1
}

# Starts `dev`; `endpoint` is then where it answers. Usage: start_dev NAME OPTION...
start_dev() {
  start "$1" '^ready ' dev --listen 127.0.0.1:0 "${@:2}"
  endpoint=$(sed -n 's/^ready //p' "$work/$1.out")
}

# Starts a playground with its data in $work/NAME; `base_port` is then the port of its first node.
# Usage: start_playground NAME [OPTION...]
start_playground() {
  base_port=$(PYTHONPATH=$tests python3 -c 'from support import meridian; print(meridian.free_base_port())')
  start "$1" router playground --base-port "$base_port" --data-dir "$work/$1" --output json "${@:2}"
}

# Runs a command beside others. Usage: beside WORD...
beside() {
  "$@" >"$work/side-${#sides[@]}" 2>&1 &
  running+=($!)
  sides+=($!)
}

# Waits for what runs side by side and prints what each printed, whole; fails if one of them failed.
together() {
  local failed=0
  for number in "${!sides[@]}"; do
    wait "${sides[$number]}" || failed=1
    cat "$work/side-$number"
  done
  sides=()
  return "$failed"
}
