apiVersion: v2
name: pliant-operator
description: Runs PliantDB databases on Kubernetes from PliantCluster resources
type: application
version: 0.1.2
appVersion: 0.1.2
kubeVersion: ">=1.31.0-0"
home: https://github.com/pliantdb/pliantdb
sources:
  - https://github.com/pliantdb/pliantdb
keywords: [database, documents, operator]
maintainers:
  - name: The PliantDB developers
annotations:
  artifacthub.io/license: Apache-2.0
  artifacthub.io/operator: "true"
