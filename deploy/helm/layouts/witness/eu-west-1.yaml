# The release of eu-west-1 in the layout `witness`. Replace the names and domains with yours.
# See docs/operations/layouts.md. deploy/layouts/witness.toml explains the settings.
region: eu-west-1
clusterDomain: eu.example
otherRegions:
  - {name: us-east-1, service: meridian.db.svc.us.example, firstId: 1, count: 3}
  - {name: witness, service: meridian.db.svc.witness.example, firstId: 2001, count: 1, witness: true}
bootstrap:
  enabled: false

node:
  firstId: 1001
  count: 3
  settings:
    region_failure_policy: auto
    read_leases: true
    # Add archive.key to the Secret meridian-secrets. For an object store, set archive_url instead of archive_dir, and
    # delete the volume.
    archive_dir: /mnt/archive
    archive_key_file: /etc/meridian/secrets/archive.key
  # An existing claim that all nodes of the region can mount (ReadWriteMany).
  volumes:
    - {name: archive, persistentVolumeClaim: {claimName: meridian-archive}}
  volumeMounts:
    - {name: archive, mountPath: /mnt/archive}

router:
  order: [us-east-1, eu-west-1]
  settings:
    follow_routers: true
    leave_degraded: true
