# The release of the witness in the layout `witness`. Replace the names and domains with yours.
# See docs/operations/layouts.md. deploy/layouts/witness.toml explains the settings.
region: witness
clusterDomain: witness.example
otherRegions:
  - {name: us-east-1, service: meridian.db.svc.us.example, firstId: 1, count: 3}
  - {name: eu-west-1, service: meridian.db.svc.eu.example, firstId: 1001, count: 3}
bootstrap:
  enabled: false

node:
  firstId: 2001
  count: 1
  settings:
    region_failure_policy: auto
    read_leases: true

router:
  count: 0
