apiVersion: v1
kind: Service
metadata:
  {{- include "meridian.metadata" (list . "" "node") | nindent 2 }}
spec:
  clusterIP: None
  # Nodes have to find each other before any of them is ready.
  publishNotReadyAddresses: true
  selector:
    {{- include "meridian.selector" (list . "node") | nindent 4 }}
  ports:
    - {name: client, port: 8000, targetPort: client}
    - {name: admin, port: 8100, targetPort: admin}
    - {name: peer, port: 8200, targetPort: peer}
---
# The ready nodes of this region, for clients that do not use a router.
apiVersion: v1
kind: Service
metadata:
  {{- include "meridian.metadata" (list . "-client" "node") | nindent 2 }}
spec:
  selector:
    {{- include "meridian.selector" (list . "node") | nindent 4 }}
  ports:
    - {name: client, port: 8000, targetPort: client}
