# The custom resources, for kustomize.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  - yaml/pliantclusters.pliantdb.dev.yaml
  - yaml/pliantdatabases.pliantdb.dev.yaml
  - yaml/pliantrebalances.pliantdb.dev.yaml
  - yaml/pliantbackups.pliantdb.dev.yaml
  - yaml/pliantbackupschedules.pliantdb.dev.yaml
  - yaml/pliantusers.pliantdb.dev.yaml
  - yaml/pliantroles.pliantdb.dev.yaml
