# Minimal definitions of the resources that the chart creates for other operators. They know only the fields that the
# chart uses, so they detect a wrong structure, but not a difference from the operators' own definitions.
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: certificates.cert-manager.io}
spec:
  group: cert-manager.io
  scope: Namespaced
  names: {kind: Certificate, plural: certificates}
  versions:
    - name: v1
      served: true
      storage: true
      schema:
        openAPIV3Schema:
          type: object
          properties:
            spec:
              type: object
              required: [secretName, issuerRef, dnsNames]
              properties:
                secretName: &text {type: string}
                issuerRef: {type: object, required: [name], properties: {name: *text, kind: *text, group: *text}}
                duration: *text
                dnsNames: &texts {type: array, items: *text}
                usages: *texts
                privateKey: {type: object, properties: {algorithm: *text, encoding: *text, rotationPolicy: *text}}
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: servicemonitors.monitoring.coreos.com}
spec:
  group: monitoring.coreos.com
  scope: Namespaced
  names: {kind: ServiceMonitor, plural: servicemonitors}
  versions:
    - name: v1
      served: true
      storage: true
      schema:
        openAPIV3Schema:
          type: object
          properties:
            spec:
              type: object
              required: [selector, endpoints]
              properties:
                selector:
                  type: object
                  properties:
                    matchLabels: {type: object, additionalProperties: &text {type: string}}
                endpoints:
                  type: array
                  items:
                    type: object
                    properties:
                      port: *text
                      scheme: *text
                      tlsConfig:
                        type: object
                        properties:
                          serverName: *text
                          ca:
                            type: object
                            properties:
                              secret: {type: object, properties: {name: *text, key: *text}}
                      relabelings:
                        type: array
                        items:
                          type: object
                          properties:
                            targetLabel: *text
                            replacement: *text
                            separator: *text
                            sourceLabels: {type: array, items: *text}
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: prometheusrules.monitoring.coreos.com}
spec:
  group: monitoring.coreos.com
  scope: Namespaced
  names: {kind: PrometheusRule, plural: prometheusrules}
  versions:
    - name: v1
      served: true
      storage: true
      schema:
        openAPIV3Schema:
          type: object
          properties:
            spec:
              type: object
              required: [groups]
              properties:
                groups:
                  type: array
                  items:
                    type: object
                    properties:
                      name: &text {type: string}
                      rules:
                        type: array
                        items:
                          type: object
                          required: [alert, expr]
                          properties:
                            alert: *text
                            expr: *text
                            for: *text
                            labels: &texts {type: object, additionalProperties: *text}
                            annotations: *texts
