apiVersion: v2
name: meridian
description: One region of Meridian, a DynamoDB-compatible multi-region database
type: application
version: 0.4.0
appVersion: 0.4.0
# Node ids are the ordinals of a StatefulSet, whose `ordinals.start` is stable from this release on.
kubeVersion: ">=1.31.0-0"
