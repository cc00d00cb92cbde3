apiVersion: v2
name: meridian
description: One region of Meridian, a DynamoDB-compatible multi-region database
type: application
version: 0.6.0
appVersion: 0.6.0
# Earlier versions ignore minReadySeconds when they update a StatefulSet whose pods start in parallel.
kubeVersion: ">=1.34.0-0"
