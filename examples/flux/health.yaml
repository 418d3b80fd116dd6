# Flux health checks for PliantDB's resources, as a patch for a Kustomization of Flux 2.5 or later.
# docs/reference/conditions.md lists the reasons. Flux itself waits until status.observedGeneration is current.
spec:
  healthCheckExprs:
    - apiVersion: pliantdb.dev/v1alpha1
      kind: PliantCluster
      current: &ready >-
        status.conditions.exists(c, c.reason in ['Paused', 'Hibernated', 'Suspended', 'ClusterPaused', 'ClusterHibernated'])
        || status.conditions.all(c, !(c.type in ['Ready', 'SchemaReady', 'FunctionsReady']) || c.status == 'True')
      failed: &invalid status.conditions.exists(c, c.reason == 'InvalidSpec')
    - {apiVersion: pliantdb.dev/v1alpha1, kind: PliantDatabase, current: *ready, failed: *invalid}
    - {apiVersion: pliantdb.dev/v1alpha1, kind: PliantUser, current: *ready, failed: *invalid}
    - {apiVersion: pliantdb.dev/v1alpha1, kind: PliantRole, current: *ready, failed: *invalid}
    - {apiVersion: pliantdb.dev/v1alpha1, kind: PliantBackupSchedule, current: *ready, failed: *invalid}
    - apiVersion: pliantdb.dev/v1alpha1
      kind: PliantBackup
      current: status.phase == 'Completed'
      failed: status.phase == 'Failed'
