# Installs the operator without Helm:
#   kubectl apply --server-side -k manifests/operator
# PliantDB publishes no images, and nothing can be pulled from the placeholder below. Name your own: add newName for the
# operator, and change PLIANT_OPERATOR_NODE_IMAGE.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
namespace: pliant-system
resources:
  - namespace.yaml
  - operator.yaml
  - ../../crds
images:
  - name: set-your-registry.invalid/pliant-operator
    newTag: 0.1.2
patches:
  - patch: |
      apiVersion: apps/v1
      kind: Deployment
      metadata:
        name: pliant-operator
        namespace: pliant-system
      spec:
        template:
          spec:
            containers:
              - name: operator
                env:
                  - name: PLIANT_OPERATOR_NODE_IMAGE
                    value: set-your-registry.invalid/pliant-node
                  - name: PLIANT_OPERATOR_NODE_VERSION
                    value: 0.1.2
