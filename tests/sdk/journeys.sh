#!/usr/bin/env bash
# Every unmodified client through one endpoint; with replicas named, through every region. They run side
# by side, since they mostly wait.
# Any credentials, unless the environment names some. With MERIDIAN_BUCKETS, the folder of the server's
# buckets, tables are exported and imported too. With WITHOUT, a client is left out: WITHOUT="AWS CLI".
# Usage: tests/sdk/journeys.sh FOLDER_OF_PREPARE ENDPOINT [REPLICA_REGION=ENDPOINT ...]
set -euo pipefail
here=$(cd "$(dirname "$0")" && pwd)
source "$here/../servers.sh"
clients=$1
shift
export AWS_ACCESS_KEY_ID=${AWS_ACCESS_KEY_ID:-any} AWS_SECRET_ACCESS_KEY=${AWS_SECRET_ACCESS_KEY:-any}

# Once more when it fails: a client repeats a write that an election left open, and where that had
# been done, its condition fails. So every run uses new table names.
attempts() {
  echo "-- $1"
  shift
  "$@" && return
  echo "-- failed, once more"
  "$@"
}

journey() {
  if [[ -n ${WITHOUT:-} && $1 == "$WITHOUT,"* ]]; then return; fi
  beside attempts "$@"
}

journey "boto3, $*" "$clients/bin/python" "$here/boto3_first_table.py" "$@"
journey "AWS CLI, $*" "$here/cli_first_table.sh" "$clients/bin/aws" "$@"
if [[ -e $clients/bin/first-table ]]; then journey "AWS SDK for Rust, $*" "$clients/bin/first-table" "$@"; fi
journey "boto3, indexes, transactions, statements, streams, time to live, $1" \
  "$clients/bin/python" "$here/boto3_whole_surface.py" "$1"
if (($# > 1)); then
  journey "boto3, a table as it is declared, $*" "$clients/bin/python" "$here/boto3_declared_table.py" "$@"
fi
if [[ -n ${MERIDIAN_BUCKETS:-} ]]; then
  journey "boto3, exports and imports, $1" \
    "$clients/bin/python" "$here/boto3_exports.py" "$1" "$MERIDIAN_BUCKETS"
  journey "AWS CLI, exports and imports, $1" "$here/cli_exports.sh" "$clients/bin/aws" "$1"
fi
journey "PynamoDB, $1" "$clients/bin/python" "$here/pynamodb_models.py" "$1"
journey "AWS SDK for JavaScript with lib-dynamodb, $1" node "$clients/js/lib_dynamodb.mjs" "$1"
journey "ElectroDB, $1" node "$clients/js/electrodb.mjs" "$1"
together
