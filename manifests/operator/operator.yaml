# Generated from the chart, with placeholders for the images. Do not edit: `e2e/test chart` detects a stale copy and says how to regenerate it.
---
# Source: pliant-operator/templates/service-account.yaml
apiVersion: v1
kind: ServiceAccount
metadata:
  name: pliant-operator
  namespace: pliant-system
  labels:
    app.kubernetes.io/name: pliant-operator
    app.kubernetes.io/instance: pliant-operator
    app.kubernetes.io/component: operator
    app.kubernetes.io/version: "0.1.2"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: pliant-operator-0.1.2
automountServiceAccountToken: false

---
# Source: pliant-operator/templates/aggregated-roles.yaml
# Extends the built-in roles view, edit and admin. None of them may write the status subresources.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: pliant-operator-pliant-system-view
  labels:
    app.kubernetes.io/name: pliant-operator
    app.kubernetes.io/instance: pliant-operator
    app.kubernetes.io/component: operator
    app.kubernetes.io/version: "0.1.2"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: pliant-operator-0.1.2
    rbac.authorization.k8s.io/aggregate-to-view: "true"
    rbac.authorization.k8s.io/aggregate-to-edit: "true"
    rbac.authorization.k8s.io/aggregate-to-admin: "true"
rules:
  - apiGroups: [pliantdb.dev]
    resources: [pliantclusters, pliantdatabases, pliantusers, pliantroles, pliantbackups, pliantbackupschedules, pliantrebalances]
    verbs: [get, list, watch]
---
# Source: pliant-operator/templates/aggregated-roles.yaml
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: pliant-operator-pliant-system-edit
  labels:
    app.kubernetes.io/name: pliant-operator
    app.kubernetes.io/instance: pliant-operator
    app.kubernetes.io/component: operator
    app.kubernetes.io/version: "0.1.2"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: pliant-operator-0.1.2
    rbac.authorization.k8s.io/aggregate-to-edit: "true"
    rbac.authorization.k8s.io/aggregate-to-admin: "true"
rules:
  - apiGroups: [pliantdb.dev]
    resources: [pliantclusters, pliantdatabases, pliantusers, pliantroles, pliantbackups, pliantbackupschedules]
    verbs: [create, update, patch, delete, deletecollection]
  - apiGroups: [pliantdb.dev]
    resources: [pliantclusters/scale]
    verbs: [get, update, patch]

---
# Source: pliant-operator/templates/rbac.yaml
# The operator's permissions in the namespaces it manages. It cannot list Secrets, but RBAC cannot restrict access to
# names such as NAME-admin, so anyone with the operator's token can read any Secret by name. Set watchNamespace to limit
# this to one namespace.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: pliant-operator-pliant-system
  labels:
    app.kubernetes.io/name: pliant-operator
    app.kubernetes.io/instance: pliant-operator
    app.kubernetes.io/component: operator
    app.kubernetes.io/version: "0.1.2"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: pliant-operator-0.1.2
rules:
  - apiGroups: [pliantdb.dev]
    resources: [pliantclusters]
    verbs: [get, list, watch]
  - apiGroups: [pliantdb.dev]
    resources:
      - pliantclusters/status
      - pliantdatabases/status
      - pliantrebalances/status
      - pliantbackups/status
      - pliantbackupschedules/status
      - pliantusers/status
      - pliantroles/status
    verbs: [patch]
  # The operator patches only the finalizers.
  - apiGroups: [pliantdb.dev]
    resources: [pliantdatabases, pliantusers, pliantroles, pliantbackupschedules]
    verbs: [get, list, watch, patch]
  - apiGroups: [pliantdb.dev]
    resources: [pliantbackups]
    verbs: [get, list, watch, create, patch, delete]
  - apiGroups: [pliantdb.dev]
    resources: [pliantrebalances]
    verbs: [list, create, patch, delete]
  # Needed to own objects where the admission plugin OwnerReferencesPermissionEnforcement is on.
  - apiGroups: [pliantdb.dev]
    resources:
      - pliantclusters/finalizers
      - pliantdatabases/finalizers
      - pliantbackups/finalizers
      - pliantbackupschedules/finalizers
      - pliantusers/finalizers
    verbs: [update]
  - apiGroups: [apps]
    resources: [statefulsets]
    verbs: [get, list, watch, create, patch, delete]
  # For servers, workers and archivers.
  - apiGroups: [apps]
    resources: [deployments]
    verbs: [get, list, create, update, patch, delete]
  # To read the template of a running pod, for Jobs and for hibernation during a rollout.
  - apiGroups: [apps]
    resources: [controllerrevisions, replicasets]
    verbs: [get]
  # Backups, retention and restores run as Jobs.
  - apiGroups: [batch]
    resources: [jobs]
    verbs: [get, create, delete]
  # The operator never deletes a ServiceAccount, Service or Certificate, and only the Secrets of users. With
  # OwnerReferencesPermissionEnforcement, it needs the delete verb to adopt those of an earlier cluster.
  - apiGroups: [""]
    resources: [serviceaccounts, services]
    verbs: [get, list, watch, create, patch, delete]
  - apiGroups: [""]
    resources: [configmaps]
    verbs: [get, list, watch, create, patch, delete]
  - apiGroups: [policy]
    resources: [poddisruptionbudgets]
    verbs: [get, list, watch, create, patch, delete]
  - apiGroups: [""]
    resources: [secrets]
    verbs: [get, create, patch, delete]
  # Pods are created only as dry runs.
  - apiGroups: [""]
    resources: [pods]
    verbs: [list, watch, create, patch, delete]
  # To report the progress of a restore Job.
  - apiGroups: [""]
    resources: [pods/log]
    verbs: [get]
  # The operator creates a PVC only to restore a backup. It deletes only PVCs of nodes that have left their cluster,
  # unbound ones whose size was reverted, and those of an unfinished restore.
  - apiGroups: [""]
    resources: [persistentvolumeclaims]
    verbs: [get, list, create, patch, delete]
  # For clusters whose spec.tls.issuer is CertManager.
  - apiGroups: [cert-manager.io]
    resources: [certificates]
    verbs: [get, create, patch, delete]
  # To report why a pod, volume or load balancer is stuck, and to check that a replacement pod fits.
  - apiGroups: [""]
    resources: [events, resourcequotas]
    verbs: [list]
  - apiGroups: [events.k8s.io]
    resources: [events]
    verbs: [create, patch]
  # To read a Kubernetes node's zone and region, and to confirm that it is down before a forced failover.
  - apiGroups: [""]
    resources: [nodes]
    verbs: [get]
  # To compare a tenant's labels with spec.tenants.
  - apiGroups: [""]
    resources: [namespaces]
    verbs: [get]
---
# Source: pliant-operator/templates/rbac.yaml
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: pliant-operator-pliant-system
  labels:
    app.kubernetes.io/name: pliant-operator
    app.kubernetes.io/instance: pliant-operator
    app.kubernetes.io/component: operator
    app.kubernetes.io/version: "0.1.2"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: pliant-operator-0.1.2
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: pliant-operator-pliant-system
subjects:
  - kind: ServiceAccount
    name: pliant-operator
    namespace: pliant-system
---
# Source: pliant-operator/templates/rbac.yaml
# Access to the Lease used for leader election among operator replicas.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: pliant-operator-leadership
  namespace: pliant-system
  labels:
    app.kubernetes.io/name: pliant-operator
    app.kubernetes.io/instance: pliant-operator
    app.kubernetes.io/component: operator
    app.kubernetes.io/version: "0.1.2"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: pliant-operator-0.1.2
rules:
  - apiGroups: [coordination.k8s.io]
    resources: [leases]
    verbs: [create]
  - apiGroups: [coordination.k8s.io]
    resources: [leases]
    resourceNames: [pliant-operator]
    verbs: [get, update]
---
# Source: pliant-operator/templates/rbac.yaml
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: pliant-operator-leadership
  namespace: pliant-system
  labels:
    app.kubernetes.io/name: pliant-operator
    app.kubernetes.io/instance: pliant-operator
    app.kubernetes.io/component: operator
    app.kubernetes.io/version: "0.1.2"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: pliant-operator-0.1.2
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: pliant-operator-leadership
subjects:
  - kind: ServiceAccount
    name: pliant-operator
    namespace: pliant-system

---
# Source: pliant-operator/templates/deployment.yaml
apiVersion: apps/v1
kind: Deployment
metadata:
  name: pliant-operator
  namespace: pliant-system
  labels:
    app.kubernetes.io/name: pliant-operator
    app.kubernetes.io/instance: pliant-operator
    app.kubernetes.io/component: operator
    app.kubernetes.io/version: "0.1.2"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: pliant-operator-0.1.2
spec:
  replicas: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: pliant-operator
      app.kubernetes.io/instance: pliant-operator
      app.kubernetes.io/component: operator
  template:
    metadata:
      labels:
        app.kubernetes.io/name: pliant-operator
        app.kubernetes.io/instance: pliant-operator
        app.kubernetes.io/component: operator
        app.kubernetes.io/version: "0.1.2"
        app.kubernetes.io/managed-by: Helm
        helm.sh/chart: pliant-operator-0.1.2
    spec:
      serviceAccountName: pliant-operator
      automountServiceAccountToken: true
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        seccompProfile:
          type: RuntimeDefault
      containers:
        - name: operator
          image: "set-your-registry.invalid/pliant-operator:0.1.2"
          imagePullPolicy: IfNotPresent
          env:
            - name: PLIANT_OPERATOR_IDENTITY
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - name: PLIANT_OPERATOR_LEASE
              value: "pliant-operator"
            - name: PLIANT_OPERATOR_LISTEN
              value: "[::]:8080"
            - name: PLIANT_OPERATOR_NODE_IMAGE
              value: "set-your-registry.invalid/pliant-node"
            - name: PLIANT_OPERATOR_NODE_VERSION
              value: "0.1.2"
            - name: PLIANT_OPERATOR_CLUSTER_DOMAIN
              value: "cluster.local"
            - name: PLIANT_OPERATOR_LOG_FORMAT
              value: "json"
            - name: PLIANT_OPERATOR_LOG_LEVEL
              value: "info"
          ports:
            - name: http
              containerPort: 8080
          livenessProbe:
            httpGet: {path: /healthz, port: http}
            periodSeconds: 10
            failureThreshold: 6
          readinessProbe:
            httpGet: {path: /readyz, port: http}
            periodSeconds: 2
          resources:
            limits:
              memory: 128Mi
            requests:
              cpu: 250m
              memory: 32Mi
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
