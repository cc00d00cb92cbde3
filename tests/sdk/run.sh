#!/usr/bin/env bash
# Runs unmodified clients (boto3, the AWS CLI, the AWS SDK for JavaScript, PynamoDB and ElectroDB) against `dev` and
# against one node in each region of a playground, and tests access keys and TLS. The AWS CLI is slow to start, so it
# uses only `dev`. With `every-node`, every client uses every node and a `dev` with access keys, and the AWS SDK for
# Rust, which takes minutes to build, is included.
# Finally, boto3 and the AWS SDK for JavaScript each call every operation.
# Needs Python 3 with venv, and Node.js 26 or newer with npm; `every-node` also needs cargo.
# Usage: tests/sdk/run.sh PATH_OF_MERIDIAN [every-node]
set -euo pipefail
program=$(realpath "$1")
case ${2:-} in
  "") every_node=false ;;
  every-node) every_node=true ;;
  *) echo "every-node, not $2" >&2 && exit 2 ;;
esac
here=$(cd "$(dirname "$0")" && pwd)
source "$here/../servers.sh"

if $every_node; then "$here/prepare.sh" "$work/clients"; else "$here/prepare.sh" "$work/clients" no-rust; fi

journeys() { "$here/journeys.sh" "$work/clients" "$@"; }

start_dev dev --data-dir "$work/dev"
MERIDIAN_BUCKETS="$work/dev/buckets" beside journeys "$endpoint"

cat >"$work/keys.toml" <<'KEYS'
[[credential]]
access_key_id = "AKIDMERIDIAN"
secret_access_key = "a/secret+key"

[[credential]]
access_key_id = "ASIDMERIDIAN"
secret_access_key = "another"
session_token = "token=="

[[credential]]
access_key_id = "AKIDTENANT"
secret_access_key = "third"
user = "tenant"
policy_files = ["tenant.json"]
KEYS
cat >"$work/tenant.json" <<'POLICY'
{"Version": "2012-10-17", "Statement": [{"Effect": "Allow", "Action": ["dynamodb:GetItem", "dynamodb:PutItem"],
  "Resource": "arn:aws:dynamodb:*:000000000000:table/shared",
  "Condition": {"ForAllValues:StringEquals": {"dynamodb:LeadingKeys": "${aws:username}"}}}]}
POLICY
start_dev signed --in-memory --credentials "$work/keys.toml"
signed() {
  echo "-- boto3, with keys that are listed and others"
  "$work/clients/bin/python" "$here/boto3_signed.py" "$endpoint"
  if $every_node; then
    AWS_ACCESS_KEY_ID=AKIDMERIDIAN AWS_SECRET_ACCESS_KEY=a/secret+key journeys "$endpoint"
  fi
}
beside signed

start_dev encrypted --in-memory --tls
over_tls() {
  local authority
  authority=$(sed -n 's/.*AWS_CA_BUNDLE=//p' "$work/encrypted.out")
  echo "-- boto3 and the AWS SDK for JavaScript over TLS"
  "$work/clients/bin/python" "$here/boto3_tls.py" "$endpoint" "$authority"
  AWS_ACCESS_KEY_ID=any AWS_SECRET_ACCESS_KEY=any NODE_EXTRA_CA_CERTS=$authority \
    node "$work/clients/js/lib_dynamodb.mjs" "$endpoint"
}
beside over_tls

start_playground play
# The URL of node $2 of region $1, both counted from 0.
node() { echo "http://127.0.0.1:$((base_port + 10 * $1 + $2))"; }
# Another node of each region each time, whether it leads or not.
through() {
  MERIDIAN_BUCKETS="$work/play/buckets" journeys "$(node 0 "$1")" \
    "eu-west-1=$(node 1 $((($1 + 1) % 3)))" "ap-northeast-1=$(node 2 $((($1 + 2) % 3)))"
}
through_each() { for number in 0 1 2; do through "$number"; done; }
if $every_node; then beside through_each; else WITHOUT="AWS CLI" beside through 0; fi
together

echo "-- boto3 and the AWS SDK for JavaScript, every operation"
every_operation() { PYTHONPATH=$tests "$work/clients/bin/python" "$here/every_operation.py" "$program" "$work/clients"; }
# As in journeys.sh, an election can make a client repeat a request that had succeeded.
every_operation || every_operation
