# Generated from the Rust types by `cargo run -p pliant-crds`. Do not edit.
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: pliantclusters.pliantdb.dev
spec:
  group: pliantdb.dev
  names:
    categories:
    - pliant
    kind: PliantCluster
    plural: pliantclusters
    shortNames:
    - plc
    singular: pliantcluster
  scope: Namespaced
  versions:
  - additionalPrinterColumns:
    - description: The current replication mode
      jsonPath: .status.mode.current
      name: Mode
      type: string
    - description: The number of database nodes
      jsonPath: .status.nodes
      name: Nodes
      type: integer
    - description: Whether every node serves requests
      jsonPath: .status.conditions[?(@.type=="Ready")].status
      name: Ready
      type: string
    - description: The reason of the Ready condition
      jsonPath: .status.conditions[?(@.type=="Ready")].reason
      name: Status
      type: string
    - description: The use of the fullest disk
      jsonPath: .status.capacity.diskPercent
      name: Disk%
      type: integer
    - description: The leader, in OneLeader mode
      jsonPath: .status.leader
      name: Leader
      type: string
    - description: The image of the nodes
      jsonPath: .status.image
      name: Image
      priority: 1
      type: string
    - description: The client URL inside the Kubernetes cluster
      jsonPath: .status.endpoint
      name: Endpoint
      priority: 1
      type: string
    - jsonPath: .metadata.creationTimestamp
      name: Age
      type: date
    name: v1alpha1
    schema:
      openAPIV3Schema:
        description: >-
          A PliantDB cluster. The operator creates a StatefulSet of database nodes with
          their volumes, Services, configuration and admin token.
        properties:
          spec:
            description: The desired state of the cluster.
            properties:
              autoscaling:
                description: >-
                  Adds nodes as the data and the week's peak load grow, and removes them again.
                  The operator never changes the spec.
                nullable: true
                properties:
                  maxNodes:
                    description: >-
                      The most nodes. The fewest are those of nodes or nodeGroups. Nodes are added in
                      multiples of the number of zones.
                    format: int32
                    maximum: 100.0
                    minimum: 3.0
                    type: integer
                  scaleInAfter:
                    default: 7d
                    description: >-
                      For how long fewer nodes must have sufficed before any is removed, such as 12h
                      or 7d. At most 30d.
                    maxLength: 18
                    minLength: 2
                    pattern: ^([1-9][0-9]{0,3}d)?([0-9]{1,5}h)?([0-9]{1,5}m)?([0-9]{1,5}s)?$
                    type: string
                    x-kubernetes-validations:
                    - message: scaleInAfter must be from 1m to 30d, such as 12h or 7d
                      rule: "(duration(self.replace('d', 'h')).getSeconds() + (self.contains('d') ? 82800 * int(self.find('^[0-9]+')) : 0)) >= 60 && (duration(self.replace('d', 'h')).getSeconds() + (self.contains('d') ? 82800 * int(self.find('^[0-9]+')) : 0)) <= 2592000"
                  targetCpuPercent:
                    default: 60
                    description: >-
                      How much of its CPU limit the busiest node may use at the week's peak, from 30
                      to 90. A limit counts up to four cores, which is also the default.
                    format: int32
                    maximum: 90.0
                    minimum: 30.0
                    type: integer
                  targetDiskPercent:
                    default: 70
                    description: >-
                      How full the fullest disk may get, from 30 to 85. Volumes grow at this
                      percentage too.
                    format: int32
                    maximum: 85.0
                    minimum: 30.0
                    type: integer
                required:
                - maxNodes
                type: object
              bootstrap:
                description: >-
                  Creates the cluster from a backup. It is ignored once the restore has finished,
                  and in an existing cluster.
                nullable: true
                properties:
                  backup:
                    description: The backup or point in time to restore.
                    properties:
                      allowMissingDatabases:
                        description: >-
                          Restores a time although the archive lacks the state of databases that were
                          created or deleted around it. They are left out.
                        type: boolean
                      clusterId:
                        description: >-
                          The status.cluster of the original PliantCluster. If the source has the data of
                          several unrelated clusters, the restore waits for this field or for id.
                        maxLength: 32
                        nullable: true
                        pattern: ^[0-9a-f]{32}$
                        type: string
                      id:
                        description: >-
                          The status.id of a PliantBackup. Without id and time, the latest recoverable
                          state in the source is restored.
                        maxLength: 64
                        nullable: true
                        pattern: ^[A-Za-z0-9][A-Za-z0-9._-]*$
                        type: string
                      ifMissing:
                        description: What happens if there is nothing to restore.
                        enum:
                        - Fail
                        - StartEmpty
                        nullable: true
                        type: string
                      source:
                        description: The destination that the backups were written to.
                        properties:
                          credentialsSecret:
                            description: >-
                              A Secret whose keys become environment variables, such as AWS_ACCESS_KEY_ID and
                              AWS_SECRET_ACCESS_KEY, GOOGLE_SERVICE_ACCOUNT_KEY, or AZURE_STORAGE_ACCOUNT_NAME
                              and AZURE_STORAGE_ACCOUNT_KEY. Without credentials, the workload identity of the
                              cluster's ServiceAccount is used.
                            maxLength: 253
                            minLength: 1
                            nullable: true
                            pattern: ^[a-z0-9]([-a-z0-9.]*[a-z0-9])?$
                            type: string
                          endpoint:
                            description: >-
                              The URL of the object store, such as https://minio.example.com:9000. Defaults
                              to the cloud provider's.
                            maxLength: 1024
                            nullable: true
                            pattern: ^https?://[^\s@$?]+$
                            type: string
                          region:
                            description: The region of an S3 bucket. Defaults to us-east-1.
                            maxLength: 63
                            nullable: true
                            pattern: ^[A-Za-z0-9_-]+$
                            type: string
                          replaces:
                            description: "For a destination: the status.cluster of former clusters whose place this one takes. Otherwise a destination that another cluster has written to is refused, unless this one was restored later under the same namespace and name, in the same Kubernetes cluster."
                            items:
                              maxLength: 32
                              pattern: ^[0-9a-f]{32}$
                              type: string
                            maxItems: 16
                            type: array
                          url:
                            description: >-
                              s3://BUCKET/PATH for S3 and compatible stores, gs://BUCKET/PATH for Google
                              Cloud Storage, or az://CONTAINER/PATH for Azure Blob Storage.
                            maxLength: 1024
                            nullable: true
                            pattern: ^(s3|gs|az)://[A-Za-z0-9][A-Za-z0-9._/=-]*$
                            type: string
                          volume:
                            description: A directory on a volume. Mutually exclusive with url.
                            nullable: true
                            properties:
                              claimName:
                                description: >-
                                  A PersistentVolumeClaim in the same namespace. ReadWriteOnce is enough, because
                                  the pods that mount it then share a Kubernetes node.
                                maxLength: 253
                                minLength: 1
                                pattern: ^[a-z0-9]([-a-z0-9.]*[a-z0-9])?$
                                type: string
                              path:
                                description: A relative path on the volume. Defaults to its root.
                                maxLength: 255
                                nullable: true
                                pattern: ^[A-Za-z0-9_][A-Za-z0-9._-]*(/[A-Za-z0-9_][A-Za-z0-9._-]*)*$
                                type: string
                            required:
                            - claimName
                            type: object
                        type: object
                        x-kubernetes-validations:
                        - message: set exactly one of url and volume
                          rule: has(self.url) != has(self.volume)
                        - message: credentialsSecret, endpoint and region apply only to a url
                          rule: >-
                            has(self.url) || !(has(self.credentialsSecret) || has(self.endpoint) ||
                            has(self.region))
                      time:
                        description: >-
                          Restores the writes before this time, such as 2027-01-02T03:04:05Z, from the
                          archive of a schedule with spec.continuous. With id, it uses the archive of that
                          backup's cluster.
                        format: date-time
                        maxLength: 40
                        nullable: true
                        type: string
                    required:
                    - source
                    type: object
                    x-kubernetes-validations:
                    - message: set only one of id and clusterId
                      rule: "!has(self.id) || !has(self.clusterId)"
                required:
                - backup
                type: object
              encryption:
                description: >-
                  Encrypts the volumes' contents and the backups. It can be set only when the
                  cluster is created.
                nullable: true
                properties:
                  key:
                    default: key
                    description: The key of the Secret that holds the master key, as 64 hexadecimal digits.
                    maxLength: 253
                    minLength: 1
                    pattern: ^[-._a-zA-Z0-9]+$
                    type: string
                  previousKeys:
                    description: >-
                      Earlier master keys. To rotate, move the current key here and name a new one.
                      The nodes restart one at a time, and rewrite no data. Keep a key here for as long
                      as its backups must be restorable.
                    items:
                      description: A master key in a Secret.
                      properties:
                        key:
                          default: key
                          description: The key of the Secret that holds the master key.
                          maxLength: 253
                          minLength: 1
                          pattern: ^[-._a-zA-Z0-9]+$
                          type: string
                        secretName:
                          description: A Secret in the cluster's namespace.
                          maxLength: 253
                          minLength: 1
                          pattern: ^[a-z0-9]([-a-z0-9.]*[a-z0-9])?$
                          type: string
                      required:
                      - secretName
                      type: object
                    maxItems: 16
                    type: array
                  secretName:
                    description: "A Secret in the cluster's namespace. Keep a copy elsewhere: neither the volumes nor the backups can be read without it."
                    maxLength: 253
                    minLength: 1
                    pattern: ^[a-z0-9]([-a-z0-9.]*[a-z0-9])?$
                    type: string
                required:
                - secretName
                type: object
              failover:
                default:
                  delay: 30s
                  policy: Manual
                description: How a failed leader is replaced in OneLeader mode.
                properties:
                  delay:
                    default: 30s
                    description: >-
                      How long the leader must be unreachable before an automatic failover, from 3s
                      to 24h.
                    maxLength: 18
                    minLength: 2
                    pattern: ^([1-9][0-9]{0,3}d)?([0-9]{1,5}h)?([0-9]{1,5}m)?([0-9]{1,5}s)?$
                    type: string
                    x-kubernetes-validations:
                    - message: delay must be from 3s to 24h
                      rule: "(duration(self.replace('d', 'h')).getSeconds() + (self.contains('d') ? 82800 * int(self.find('^[0-9]+')) : 0)) >= 3 && (duration(self.replace('d', 'h')).getSeconds() + (self.contains('d') ? 82800 * int(self.find('^[0-9]+')) : 0)) <= 86400"
                  policy:
                    default: Manual
                    description: "Manual: an administrator promotes a node with `kubectl pliant promote`. Automatic: the other nodes choose a new leader after the delay, and acknowledged writes that the old leader had not yet replicated are lost."
                    enum:
                    - Manual
                    - Automatic
                    type: string
                type: object
              hibernated:
                default: false
                description: >-
                  If true, all pods stop, and the volumes are kept. Other changes of the spec
                  wait until it is false again.
                type: boolean
              image:
                description: The container image of the nodes. Mutually exclusive with version.
                maxLength: 512
                minLength: 1
                nullable: true
                pattern: ^[^\s]+$
                type: string
              inheritedMetadata:
                description: >-
                  Labels and annotations for the cluster's pods, PVCs, Services, Secrets, Jobs
                  and other objects. A change restarts the nodes.
                nullable: true
                properties:
                  annotations:
                    additionalProperties:
                      type: string
                    description: The annotations. The prefixes app.kubernetes.io/ and pliantdb.dev/ are reserved.
                    maxProperties: 32
                    type: object
                    x-kubernetes-validations:
                    - message: >-
                        a key must be a name of up to 63 letters, digits and -_. with an optional
                        prefix, such as example.com/team
                      rule: >-
                        self.all(key, size(key) <= 253 &&
                        key.matches('^([a-z0-9]([-a-z0-9]*[a-z0-9])?([.][a-z0-9]([-a-z0-9]*[a-z0-9])?)*/)?[A-Za-z0-9]([-A-Za-z0-9_.]{0,61}[A-Za-z0-9])?$'))
                    - message: >-
                        annotations that start with app.kubernetes.io/ or pliantdb.dev/ are reserved
                        for the operator
                      rule: >-
                        self.all(key, !key.startsWith('app.kubernetes.io/') &&
                        !key.startsWith('pliantdb.dev/'))
                  labels:
                    additionalProperties:
                      maxLength: 63
                      pattern: ^([A-Za-z0-9]([-A-Za-z0-9_.]*[A-Za-z0-9])?)?$
                      type: string
                    description: The labels. The prefixes app.kubernetes.io/ and pliantdb.dev/ are reserved.
                    maxProperties: 32
                    type: object
                    x-kubernetes-validations:
                    - message: >-
                        a key must be a name of up to 63 letters, digits and -_. with an optional
                        prefix, such as example.com/team
                      rule: >-
                        self.all(key, size(key) <= 253 &&
                        key.matches('^([a-z0-9]([-a-z0-9]*[a-z0-9])?([.][a-z0-9]([-a-z0-9]*[a-z0-9])?)*/)?[A-Za-z0-9]([-A-Za-z0-9_.]{0,61}[A-Za-z0-9])?$'))
                    - message: >-
                        labels that start with app.kubernetes.io/ or pliantdb.dev/ are reserved for the
                        operator
                      rule: >-
                        self.all(key, !key.startsWith('app.kubernetes.io/') &&
                        !key.startsWith('pliantdb.dev/'))
                type: object
              jwt:
                description: Accepts JWTs from an identity provider. A change restarts the nodes.
                nullable: true
                properties:
                  audience:
                    description: The required audience.
                    maxLength: 512
                    minLength: 1
                    type: string
                  audienceClaim:
                    description: The claim that holds the audience, such as client_id. Defaults to aud.
                    maxLength: 512
                    nullable: true
                    pattern: ^[^.]+([.][^.]+)*$
                    type: string
                  defaultRoles:
                    description: The roles that every accepted token has in addition to its own.
                    items:
                      maxLength: 63
                      minLength: 1
                      pattern: ^[A-Za-z0-9][A-Za-z0-9._-]*$
                      type: string
                    maxItems: 100
                    type: array
                  issuer:
                    description: The issuer (iss) that a token must have. Required.
                    maxLength: 512
                    minLength: 1
                    nullable: true
                    type: string
                  jwksUrl:
                    description: >-
                      The URL of the provider's public keys. By default, it is discovered from the
                      issuer. Use https unless the network is trusted.
                    maxLength: 2048
                    nullable: true
                    pattern: ^https?://[^\s@]+$
                    type: string
                  requiredClaims:
                    additionalProperties:
                      maxLength: 512
                      type: string
                    description: >-
                      The claims that a token must have, with their values. Quote booleans and
                      numbers.
                    maxProperties: 32
                    type: object
                  roleMapping:
                    additionalProperties:
                      maxLength: 63
                      type: string
                    description: >-
                      The role that each of the provider's roles stands for. The provider's roles
                      never grant administrator, writer or reader without an entry here.
                    maxProperties: 100
                    type: object
                  rolesClaim:
                    description: >-
                      The claim that holds a role or a list of roles, such as realm_access.roles.
                      Defaults to roles.
                    maxLength: 512
                    nullable: true
                    pattern: ^[^.]+([.][^.]+)*$
                    type: string
                required:
                - audience
                type: object
                x-kubernetes-validations:
                - message: set issuer to the URL of an OpenID Connect provider, or set jwksUrl
                  rule: >-
                    has(self.jwksUrl) || (has(self.issuer) && self.issuer.matches('^https?://[^
                    @?#]+$'))
                - message: >-
                    set issuer to the iss claim of the tokens, because other tenants of the
                    provider can share its keys
                  optionalOldSelf: true
                  rule: has(self.issuer) || (oldSelf.hasValue() && !has(oldSelf.value().issuer))
              maintenance:
                description: >-
                  Maintenance windows for non-urgent operations. If unset, all operations start
                  immediately.
                nullable: true
                properties:
                  apply:
                    default:
                      certificateRotation: Immediately
                      modeSwitch: Immediately
                      upgrade: Immediately
                    description: Which kinds of operation wait for a window.
                    properties:
                      certificateRotation:
                        default: Immediately
                        description: >-
                          Certificate rotation. A certificate that is about to expire is rotated without
                          waiting.
                        enum:
                        - Immediately
                        - InWindow
                        type: string
                      modeSwitch:
                        default: Immediately
                        description: A change of spec.mode.
                        enum:
                        - Immediately
                        - InWindow
                        type: string
                      upgrade:
                        default: Immediately
                        description: >-
                          A rolling update, caused by a change of version, image, resources or
                          podTemplate, or by an operator upgrade. Nodes that have not restarted when the window
                          closes restart in the next window.
                        enum:
                        - Immediately
                        - InWindow
                        type: string
                    type: object
                  decisions:
                    description: >-
                      Approvals, deferrals and cancellations of individual operations, by their name
                      in status.pendingOperations. Written by `kubectl pliant approve`, `defer` and
                      `cancel`. An entry for a finished operation has no effect and can be removed.
                    items:
                      description: An approval, deferral or cancellation of a pending operation.
                      properties:
                        cancelled:
                          description: >-
                            Blocks the operation until it is approved. The requested change stays in the
                            spec, and a different change counts as a new operation.
                          type: boolean
                        inWindow:
                          description: >-
                            Approves the operation for the maintenance windows that allow it, instead of
                            starting it immediately. With spec.rebalance.approval Manual, a decision with
                            notBefore approves a plan only if this is true.
                          type: boolean
                        notBefore:
                          description: >-
                            Defers the operation until this time, even if a window opens earlier. If this
                            and inWindow are unset, the operation starts immediately, even outside a window.
                          format: date-time
                          nullable: true
                          type: string
                        operation:
                          description: >-
                            The name of the operation in status.pendingOperations. Its last part identifies
                            this PliantCluster, so an approval does not apply to a recreated one.
                          maxLength: 128
                          minLength: 1
                          type: string
                      required:
                      - operation
                      type: object
                    maxItems: 32
                    type: array
                    x-kubernetes-list-map-keys:
                    - operation
                    x-kubernetes-list-type: map
                  exclusions:
                    description: >-
                      Periods in which no operation starts unless it is approved, with or without
                      windows.
                    items:
                      description: A period in which no operation starts.
                      properties:
                        from:
                          description: The start of the exclusion, inclusive.
                          format: date-time
                          type: string
                        reason:
                          description: A free-form explanation.
                          maxLength: 256
                          nullable: true
                          type: string
                        to:
                          description: The end of the exclusion, exclusive.
                          format: date-time
                          type: string
                      required:
                      - from
                      - to
                      type: object
                      x-kubernetes-validations:
                      - message: "an exclusion must end after it starts: to must be later than from"
                        rule: self.from < self.to
                    maxItems: 64
                    type: array
                  windows:
                    description: >-
                      Recurring periods in which operations may start. Overlapping or adjacent
                      windows are merged.
                    items:
                      description: A recurring period in which operations may run.
                      properties:
                        allow:
                          default:
                          - Rebalance
                          - Split
                          - Merge
                          - ModeSwitch
                          - Upgrade
                          - CertificateRotation
                          - Migration
                          description: The kinds of operation that may run in this window. Defaults to all.
                          items:
                            description: A kind of operation that can wait for a maintenance window.
                            enum:
                            - Rebalance
                            - Split
                            - Merge
                            - LeaderTransfer
                            - ModeSwitch
                            - Upgrade
                            - CertificateRotation
                            - Migration
                            - GrowVolumes
                            - AddNodes
                            - RemoveNodes
                            type: string
                          maxItems: 8
                          minItems: 1
                          type: array
                          x-kubernetes-validations:
                          - message: "allow Rebalance instead: nodes are added and removed with its windows, and volumes need none"
                            rule: self.all(kind, !(kind in ['GrowVolumes', 'AddNodes', 'RemoveNodes']))
                        duration:
                          description: How long the window stays open, in whole minutes, such as 3h.
                          maxLength: 18
                          minLength: 2
                          pattern: ^([1-9][0-9]{0,3}d)?([0-9]{1,5}h)?([0-9]{1,5}m)?([0-9]{1,5}s)?$
                          type: string
                        name:
                          description: The name of the window.
                          maxLength: 63
                          minLength: 1
                          type: string
                        start:
                          description: "When the window opens, as a CronJob schedule: five fields (minute, hour, day of the month, month, day of the week) such as 0 2 * * SAT, or one of @hourly, @daily, @midnight, @weekly, @monthly, @yearly and @annually. If both day fields are set, the window opens on days that match either."
                          maxLength: 128
                          minLength: 6
                          pattern: ^(@[A-Za-z]+|\S+(\s+\S+){4})$
                          type: string
                        startCutoff:
                          description: No operation starts within this time before the window closes. In whole minutes.
                          maxLength: 18
                          minLength: 2
                          nullable: true
                          pattern: ^([1-9][0-9]{0,3}d)?([0-9]{1,5}h)?([0-9]{1,5}m)?([0-9]{1,5}s)?$
                          type: string
                        timeZone:
                          default: UTC
                          description: The IANA time zone of start, such as Europe/Berlin.
                          maxLength: 64
                          minLength: 1
                          type: string
                      required:
                      - duration
                      - name
                      - start
                      type: object
                      x-kubernetes-validations:
                      - message: duration must be from 1m to 168h
                        rule: "(duration(self.duration.replace('d', 'h')).getSeconds() + (self.duration.contains('d') ? 82800 * int(self.duration.find('^[0-9]+')) : 0)) >= 60 && (duration(self.duration.replace('d', 'h')).getSeconds() + (self.duration.contains('d') ? 82800 * int(self.duration.find('^[0-9]+')) : 0)) <= 604800"
                      - message: startCutoff must be shorter than duration, or no operation could ever start
                        rule: "!has(self.startCutoff) || (duration(self.startCutoff.replace('d', 'h')).getSeconds() + (self.startCutoff.contains('d') ? 82800 * int(self.startCutoff.find('^[0-9]+')) : 0)) < (duration(self.duration.replace('d', 'h')).getSeconds() + (self.duration.contains('d') ? 82800 * int(self.duration.find('^[0-9]+')) : 0))"
                    maxItems: 32
                    type: array
                    x-kubernetes-list-map-keys:
                    - name
                    x-kubernetes-list-type: map
                type: object
              metrics:
                description: Opens a port for Prometheus. A change restarts the nodes.
                nullable: true
                properties:
                  enabled:
                    default: false
                    description: >-
                      If true, every pod serves /metrics on the port named metrics (6484), without
                      TLS or authentication. The metrics include the names of databases and nodes.
                    type: boolean
                type: object
              mode:
                description: The replication mode. Defaults to Quorum with 3 or more nodes, else OneLeader.
                enum:
                - OneLeader
                - Quorum
                nullable: true
                type: string
              nodeGroups:
                description: Groups of identically configured nodes, for example one per region.
                items:
                  description: A group of identically configured nodes, run as one StatefulSet.
                  properties:
                    labels:
                      additionalProperties:
                        maxLength: 63
                        pattern: ^[A-Za-z0-9]([-A-Za-z0-9_.]*[A-Za-z0-9])?$
                        type: string
                      description: "Labels of the group's database nodes for placement rules, such as tier: fast. The labels group, zone and region are set automatically. A change restarts the group's nodes."
                      maxProperties: 16
                      type: object
                      x-kubernetes-validations:
                      - message: >-
                          a label key must have 1 to 63 letters, digits, '-', '_' or '.', and start and
                          end with a letter or digit
                        rule: >-
                          self.all(key, key.size() <= 63 &&
                          key.matches('^[A-Za-z0-9]([-A-Za-z0-9_.]*[A-Za-z0-9])?$'))
                      - message: "the label keys address, http, quic, fingerprint, version, understands, machine, group, zone and region are reserved: they are set automatically"
                        rule: >-
                          self.all(key, !(key in ['address', 'http', 'quic', 'fingerprint', 'version',
                          'understands', 'machine', 'group', 'zone', 'region']))
                    name:
                      description: >-
                        The name of the group. Its nodes are named CLUSTER-GROUP-0, CLUSTER-GROUP-1 and
                        so on.
                      maxLength: 32
                      minLength: 1
                      pattern: ^[a-z]([-a-z0-9]*[a-z0-9])?$
                      type: string
                    nodeSelector:
                      additionalProperties:
                        type: string
                      description: >-
                        Labels that a Kubernetes node must have to run this group's pods, in addition
                        to podTemplate.nodeSelector.
                      maxProperties: 32
                      type: object
                    nodes:
                      description: The number of nodes in the group.
                      format: int32
                      maximum: 100.0
                      minimum: 1.0
                      type: integer
                    resources:
                      description: The CPU and memory of each node in the group. Defaults to spec.resources.
                      nullable: true
                      properties:
                        limits:
                          additionalProperties:
                            maxLength: 24
                            minimum: 0.0
                            pattern: ^[0-9]{1,15}(\.[0-9]{1,3})?(m|k|M|G|T|P|E|Ki|Mi|Gi|Ti|Pi|Ei)?$
                            x-kubernetes-int-or-string: true
                          description: >-
                            Resource limits by name. The memory limit also sizes the node's block cache and
                            write buffers, and must be at least 128Mi.
                          maxProperties: 16
                          type: object
                          x-kubernetes-validations:
                          - message: "limits.memory must be at least 128Mi: below that a node cannot hold its write buffers and cache"
                            rule: "!('memory' in self) || (type(self['memory']) == int ? self['memory'] >= 134217728 : !quantity(self['memory']).isLessThan(quantity('128Mi')))"
                        requests:
                          additionalProperties:
                            maxLength: 24
                            minimum: 0.0
                            pattern: ^[0-9]{1,15}(\.[0-9]{1,3})?(m|k|M|G|T|P|E|Ki|Mi|Gi|Ti|Pi|Ei)?$
                            x-kubernetes-int-or-string: true
                          description: "Resource requests by name: cpu, memory, ephemeral-storage, hugepages-SIZE or an extended resource. A quantity is an integer or a string, such as 2, 500m or \"0.5\"."
                          maxProperties: 16
                          type: object
                      type: object
                    storage:
                      description: >-
                        The volume of each node in the group. Unset fields default to those of
                        spec.storage.
                      nullable: true
                      properties:
                        size:
                          description: >-
                            The size of each volume, such as 10Gi. A larger size expands the volumes; a
                            smaller one applies only to new volumes.
                          maxLength: 24
                          nullable: true
                          pattern: ^[0-9]{1,15}(\.[0-9]{1,3})?(m|k|M|G|T|P|E|Ki|Mi|Gi|Ti|Pi|Ei)?$
                          type: string
                          x-kubernetes-validations:
                          - message: "size must be at least 256Mi: the node reserves at least 64Mi of free space"
                            rule: "!quantity(self).isLessThan(quantity('256Mi'))"
                        storageClassName:
                          description: The storage class of the volumes. Immutable.
                          maxLength: 253
                          minLength: 1
                          nullable: true
                          type: string
                      type: object
                  required:
                  - name
                  - nodes
                  type: object
                  x-kubernetes-validations:
                  - message: "storage.storageClassName of a node group cannot be changed: replace the group with one that has another name and the new class"
                    reason: FieldValueForbidden
                    rule: "has(self.storage) && has(self.storage.storageClassName) ? has(oldSelf.storage) && has(oldSelf.storage.storageClassName) && self.storage.storageClassName == oldSelf.storage.storageClassName : !(has(oldSelf.storage) && has(oldSelf.storage.storageClassName))"
                maxItems: 16
                minItems: 1
                type: array
                x-kubernetes-list-map-keys:
                - name
                x-kubernetes-list-type: map
              nodes:
                default: 1
                description: >-
                  The number of database nodes, or with autoscaling the minimum. A new node
                  becomes active once it has caught up. A node is removed only after its data is on
                  other nodes. With nodeGroups, any nodes beyond their sum are spread over them.
                format: int32
                maximum: 100.0
                minimum: 1.0
                nullable: true
                type: integer
              paused:
                default: false
                description: >-
                  If true, the operator only updates the status and changes nothing else. The
                  nodes keep running.
                type: boolean
              podTemplate:
                description: Additions to the pods that run the nodes. A change restarts the nodes.
                nullable: true
                properties:
                  affinity:
                    description: Scheduling preferences and requirements of the pods.
                    nullable: true
                    properties:
                      nodeAffinity:
                        description: Describes node affinity scheduling rules for the pod.
                        properties:
                          preferredDuringSchedulingIgnoredDuringExecution:
                            description: >-
                              The scheduler will prefer to schedule pods to nodes that satisfy the affinity
                              expressions specified by this field, but it may choose a node that violates one or
                              more of the expressions. The node that is most preferred is the one with the
                              greatest sum of weights, i.e. for each node that meets all of the scheduling
                              requirements (resource request, requiredDuringScheduling affinity expressions, etc.),
                              compute a sum by iterating through the elements of this field and adding "weight"
                              to the sum if the node matches the corresponding matchExpressions; the node(s)
                              with the highest sum are the most preferred.
                            items:
                              description: >-
                                An empty preferred scheduling term matches all objects with implicit weight 0
                                (i.e. it's a no-op). A null preferred scheduling term matches no objects (i.e. is
                                also a no-op).
                              properties:
                                preference:
                                  description: A node selector term, associated with the corresponding weight.
                                  properties:
                                    matchExpressions:
                                      description: A list of node selector requirements by node's labels.
                                      items:
                                        description: >-
                                          A node selector requirement is a selector that contains values, a key, and an
                                          operator that relates the key and values.
                                        properties:
                                          key:
                                            description: The label key that the selector applies to.
                                            type: string
                                          operator:
                                            description: >-
                                              Represents a key's relationship to a set of values. Valid operators are In,
                                              NotIn, Exists, DoesNotExist. Gt, and Lt.
                                            type: string
                                          values:
                                            description: >-
                                              An array of string values. If the operator is In or NotIn, the values array
                                              must be non-empty. If the operator is Exists or DoesNotExist, the values array must
                                              be empty. If the operator is Gt or Lt, the values array must have a single
                                              element, which will be interpreted as an integer. This array is replaced during a
                                              strategic merge patch.
                                            items:
                                              type: string
                                            type: array
                                        required:
                                        - key
                                        - operator
                                        type: object
                                      type: array
                                    matchFields:
                                      description: A list of node selector requirements by node's fields.
                                      items:
                                        description: >-
                                          A node selector requirement is a selector that contains values, a key, and an
                                          operator that relates the key and values.
                                        properties:
                                          key:
                                            description: The label key that the selector applies to.
                                            type: string
                                          operator:
                                            description: >-
                                              Represents a key's relationship to a set of values. Valid operators are In,
                                              NotIn, Exists, DoesNotExist. Gt, and Lt.
                                            type: string
                                          values:
                                            description: >-
                                              An array of string values. If the operator is In or NotIn, the values array
                                              must be non-empty. If the operator is Exists or DoesNotExist, the values array must
                                              be empty. If the operator is Gt or Lt, the values array must have a single
                                              element, which will be interpreted as an integer. This array is replaced during a
                                              strategic merge patch.
                                            items:
                                              type: string
                                            type: array
                                        required:
                                        - key
                                        - operator
                                        type: object
                                      type: array
                                  type: object
                                weight:
                                  description: >-
                                    Weight associated with matching the corresponding nodeSelectorTerm, in the
                                    range 1-100.
                                  format: int32
                                  type: integer
                              required:
                              - preference
                              - weight
                              type: object
                            type: array
                          requiredDuringSchedulingIgnoredDuringExecution:
                            description: >-
                              If the affinity requirements specified by this field are not met at scheduling
                              time, the pod will not be scheduled onto the node. If the affinity requirements
                              specified by this field cease to be met at some point during pod execution (e.g.
                              due to an update), the system may or may not try to eventually evict the pod from
                              its node.
                            properties:
                              nodeSelectorTerms:
                                description: Required. A list of node selector terms. The terms are ORed.
                                items:
                                  description: >-
                                    A null or empty node selector term matches no objects. The requirements of them
                                    are ANDed. The TopologySelectorTerm type implements a subset of the
                                    NodeSelectorTerm.
                                  properties:
                                    matchExpressions:
                                      description: A list of node selector requirements by node's labels.
                                      items:
                                        description: >-
                                          A node selector requirement is a selector that contains values, a key, and an
                                          operator that relates the key and values.
                                        properties:
                                          key:
                                            description: The label key that the selector applies to.
                                            type: string
                                          operator:
                                            description: >-
                                              Represents a key's relationship to a set of values. Valid operators are In,
                                              NotIn, Exists, DoesNotExist. Gt, and Lt.
                                            type: string
                                          values:
                                            description: >-
                                              An array of string values. If the operator is In or NotIn, the values array
                                              must be non-empty. If the operator is Exists or DoesNotExist, the values array must
                                              be empty. If the operator is Gt or Lt, the values array must have a single
                                              element, which will be interpreted as an integer. This array is replaced during a
                                              strategic merge patch.
                                            items:
                                              type: string
                                            type: array
                                        required:
                                        - key
                                        - operator
                                        type: object
                                      type: array
                                    matchFields:
                                      description: A list of node selector requirements by node's fields.
                                      items:
                                        description: >-
                                          A node selector requirement is a selector that contains values, a key, and an
                                          operator that relates the key and values.
                                        properties:
                                          key:
                                            description: The label key that the selector applies to.
                                            type: string
                                          operator:
                                            description: >-
                                              Represents a key's relationship to a set of values. Valid operators are In,
                                              NotIn, Exists, DoesNotExist. Gt, and Lt.
                                            type: string
                                          values:
                                            description: >-
                                              An array of string values. If the operator is In or NotIn, the values array
                                              must be non-empty. If the operator is Exists or DoesNotExist, the values array must
                                              be empty. If the operator is Gt or Lt, the values array must have a single
                                              element, which will be interpreted as an integer. This array is replaced during a
                                              strategic merge patch.
                                            items:
                                              type: string
                                            type: array
                                        required:
                                        - key
                                        - operator
                                        type: object
                                      type: array
                                  type: object
                                type: array
                            required:
                            - nodeSelectorTerms
                            type: object
                        type: object
                      podAffinity:
                        description: >-
                          Describes pod affinity scheduling rules (e.g. co-locate this pod in the same
                          node, zone, etc. as some other pod(s)).
                        properties:
                          preferredDuringSchedulingIgnoredDuringExecution:
                            description: >-
                              The scheduler will prefer to schedule pods to nodes that satisfy the affinity
                              expressions specified by this field, but it may choose a node that violates one or
                              more of the expressions. The node that is most preferred is the one with the
                              greatest sum of weights, i.e. for each node that meets all of the scheduling
                              requirements (resource request, requiredDuringScheduling affinity expressions, etc.),
                              compute a sum by iterating through the elements of this field and adding "weight"
                              to the sum if the node has pods which matches the corresponding podAffinityTerm;
                              the node(s) with the highest sum are the most preferred.
                            items:
                              description: >-
                                The weights of all of the matched WeightedPodAffinityTerm fields are added
                                per-node to find the most preferred node(s)
                              properties:
                                podAffinityTerm:
                                  description: Required. A pod affinity term, associated with the corresponding weight.
                                  properties:
                                    labelSelector:
                                      description: >-
                                        A label query over a set of resources, in this case pods. If it's null, this
                                        PodAffinityTerm matches with no Pods.
                                      properties:
                                        matchExpressions:
                                          description: >-
                                            matchExpressions is a list of label selector requirements. The requirements are
                                            ANDed.
                                          items:
                                            description: >-
                                              A label selector requirement is a selector that contains values, a key, and an
                                              operator that relates the key and values.
                                            properties:
                                              key:
                                                description: key is the label key that the selector applies to.
                                                type: string
                                              operator:
                                                description: >-
                                                  operator represents a key's relationship to a set of values. Valid operators
                                                  are In, NotIn, Exists and DoesNotExist.
                                                type: string
                                              values:
                                                description: >-
                                                  values is an array of string values. If the operator is In or NotIn, the values
                                                  array must be non-empty. If the operator is Exists or DoesNotExist, the values
                                                  array must be empty. This array is replaced during a strategic merge patch.
                                                items:
                                                  type: string
                                                type: array
                                            required:
                                            - key
                                            - operator
                                            type: object
                                          type: array
                                        matchLabels:
                                          additionalProperties:
                                            type: string
                                          description: >-
                                            matchLabels is a map of {key,value} pairs. A single {key,value} in the
                                            matchLabels map is equivalent to an element of matchExpressions, whose key field is
                                            "key", the operator is "In", and the values array contains only "value". The
                                            requirements are ANDed.
                                          type: object
                                      type: object
                                    matchLabelKeys:
                                      description: >-
                                        MatchLabelKeys is a set of pod label keys to select which pods will be taken
                                        into consideration. The keys are used to lookup values from the incoming pod
                                        labels, those key-value labels are merged with `labelSelector` as `key in (value)` to
                                        select the group of existing pods which pods will be taken into consideration for
                                        the incoming pod's pod (anti) affinity. Keys that don't exist in the incoming pod
                                        labels will be ignored. The default value is empty. The same key is forbidden to
                                        exist in both matchLabelKeys and labelSelector. Also, matchLabelKeys cannot be
                                        set when labelSelector isn't set.
                                      items:
                                        type: string
                                      type: array
                                    mismatchLabelKeys:
                                      description: >-
                                        MismatchLabelKeys is a set of pod label keys to select which pods will be taken
                                        into consideration. The keys are used to lookup values from the incoming pod
                                        labels, those key-value labels are merged with `labelSelector` as `key notin
                                        (value)` to select the group of existing pods which pods will be taken into
                                        consideration for the incoming pod's pod (anti) affinity. Keys that don't exist in the
                                        incoming pod labels will be ignored. The default value is empty. The same key is
                                        forbidden to exist in both mismatchLabelKeys and labelSelector. Also, mismatchLabelKeys
                                        cannot be set when labelSelector isn't set.
                                      items:
                                        type: string
                                      type: array
                                    namespaceSelector:
                                      description: >-
                                        A label query over the set of namespaces that the term applies to. The term is
                                        applied to the union of the namespaces selected by this field and the ones listed
                                        in the namespaces field. null selector and null or empty namespaces list means
                                        "this pod's namespace". An empty selector ({}) matches all namespaces.
                                      properties:
                                        matchExpressions:
                                          description: >-
                                            matchExpressions is a list of label selector requirements. The requirements are
                                            ANDed.
                                          items:
                                            description: >-
                                              A label selector requirement is a selector that contains values, a key, and an
                                              operator that relates the key and values.
                                            properties:
                                              key:
                                                description: key is the label key that the selector applies to.
                                                type: string
                                              operator:
                                                description: >-
                                                  operator represents a key's relationship to a set of values. Valid operators
                                                  are In, NotIn, Exists and DoesNotExist.
                                                type: string
                                              values:
                                                description: >-
                                                  values is an array of string values. If the operator is In or NotIn, the values
                                                  array must be non-empty. If the operator is Exists or DoesNotExist, the values
                                                  array must be empty. This array is replaced during a strategic merge patch.
                                                items:
                                                  type: string
                                                type: array
                                            required:
                                            - key
                                            - operator
                                            type: object
                                          type: array
                                        matchLabels:
                                          additionalProperties:
                                            type: string
                                          description: >-
                                            matchLabels is a map of {key,value} pairs. A single {key,value} in the
                                            matchLabels map is equivalent to an element of matchExpressions, whose key field is
                                            "key", the operator is "In", and the values array contains only "value". The
                                            requirements are ANDed.
                                          type: object
                                      type: object
                                    namespaces:
                                      description: >-
                                        namespaces specifies a static list of namespace names that the term applies to.
                                        The term is applied to the union of the namespaces listed in this field and the
                                        ones selected by namespaceSelector. null or empty namespaces list and null
                                        namespaceSelector means "this pod's namespace".
                                      items:
                                        type: string
                                      type: array
                                    topologyKey:
                                      description: >-
                                        This pod should be co-located (affinity) or not co-located (anti-affinity) with
                                        the pods matching the labelSelector in the specified namespaces, where
                                        co-located is defined as running on a node whose value of the label with key topologyKey
                                        matches that of any node on which any of the selected pods is running. Empty
                                        topologyKey is not allowed.
                                      type: string
                                  required:
                                  - topologyKey
                                  type: object
                                weight:
                                  description: >-
                                    weight associated with matching the corresponding podAffinityTerm, in the range
                                    1-100.
                                  format: int32
                                  type: integer
                              required:
                              - podAffinityTerm
                              - weight
                              type: object
                            type: array
                          requiredDuringSchedulingIgnoredDuringExecution:
                            description: >-
                              If the affinity requirements specified by this field are not met at scheduling
                              time, the pod will not be scheduled onto the node. If the affinity requirements
                              specified by this field cease to be met at some point during pod execution (e.g.
                              due to a pod label update), the system may or may not try to eventually evict the
                              pod from its node. When there are multiple elements, the lists of nodes
                              corresponding to each podAffinityTerm are intersected, i.e. all terms must be satisfied.
                            items:
                              description: >-
                                Defines a set of pods (namely those matching the labelSelector relative to the
                                given namespace(s)) that this pod should be co-located (affinity) or not
                                co-located (anti-affinity) with, where co-located is defined as running on a node whose
                                value of the label with key <topologyKey> matches that of any node on which a pod
                                of the set of pods is running
                              properties:
                                labelSelector:
                                  description: >-
                                    A label query over a set of resources, in this case pods. If it's null, this
                                    PodAffinityTerm matches with no Pods.
                                  properties:
                                    matchExpressions:
                                      description: >-
                                        matchExpressions is a list of label selector requirements. The requirements are
                                        ANDed.
                                      items:
                                        description: >-
                                          A label selector requirement is a selector that contains values, a key, and an
                                          operator that relates the key and values.
                                        properties:
                                          key:
                                            description: key is the label key that the selector applies to.
                                            type: string
                                          operator:
                                            description: >-
                                              operator represents a key's relationship to a set of values. Valid operators
                                              are In, NotIn, Exists and DoesNotExist.
                                            type: string
                                          values:
                                            description: >-
                                              values is an array of string values. If the operator is In or NotIn, the values
                                              array must be non-empty. If the operator is Exists or DoesNotExist, the values
                                              array must be empty. This array is replaced during a strategic merge patch.
                                            items:
                                              type: string
                                            type: array
                                        required:
                                        - key
                                        - operator
                                        type: object
                                      type: array
                                    matchLabels:
                                      additionalProperties:
                                        type: string
                                      description: >-
                                        matchLabels is a map of {key,value} pairs. A single {key,value} in the
                                        matchLabels map is equivalent to an element of matchExpressions, whose key field is
                                        "key", the operator is "In", and the values array contains only "value". The
                                        requirements are ANDed.
                                      type: object
                                  type: object
                                matchLabelKeys:
                                  description: >-
                                    MatchLabelKeys is a set of pod label keys to select which pods will be taken
                                    into consideration. The keys are used to lookup values from the incoming pod
                                    labels, those key-value labels are merged with `labelSelector` as `key in (value)` to
                                    select the group of existing pods which pods will be taken into consideration for
                                    the incoming pod's pod (anti) affinity. Keys that don't exist in the incoming pod
                                    labels will be ignored. The default value is empty. The same key is forbidden to
                                    exist in both matchLabelKeys and labelSelector. Also, matchLabelKeys cannot be
                                    set when labelSelector isn't set.
                                  items:
                                    type: string
                                  type: array
                                mismatchLabelKeys:
                                  description: >-
                                    MismatchLabelKeys is a set of pod label keys to select which pods will be taken
                                    into consideration. The keys are used to lookup values from the incoming pod
                                    labels, those key-value labels are merged with `labelSelector` as `key notin
                                    (value)` to select the group of existing pods which pods will be taken into
                                    consideration for the incoming pod's pod (anti) affinity. Keys that don't exist in the
                                    incoming pod labels will be ignored. The default value is empty. The same key is
                                    forbidden to exist in both mismatchLabelKeys and labelSelector. Also, mismatchLabelKeys
                                    cannot be set when labelSelector isn't set.
                                  items:
                                    type: string
                                  type: array
                                namespaceSelector:
                                  description: >-
                                    A label query over the set of namespaces that the term applies to. The term is
                                    applied to the union of the namespaces selected by this field and the ones listed
                                    in the namespaces field. null selector and null or empty namespaces list means
                                    "this pod's namespace". An empty selector ({}) matches all namespaces.
                                  properties:
                                    matchExpressions:
                                      description: >-
                                        matchExpressions is a list of label selector requirements. The requirements are
                                        ANDed.
                                      items:
                                        description: >-
                                          A label selector requirement is a selector that contains values, a key, and an
                                          operator that relates the key and values.
                                        properties:
                                          key:
                                            description: key is the label key that the selector applies to.
                                            type: string
                                          operator:
                                            description: >-
                                              operator represents a key's relationship to a set of values. Valid operators
                                              are In, NotIn, Exists and DoesNotExist.
                                            type: string
                                          values:
                                            description: >-
                                              values is an array of string values. If the operator is In or NotIn, the values
                                              array must be non-empty. If the operator is Exists or DoesNotExist, the values
                                              array must be empty. This array is replaced during a strategic merge patch.
                                            items:
                                              type: string
                                            type: array
                                        required:
                                        - key
                                        - operator
                                        type: object
                                      type: array
                                    matchLabels:
                                      additionalProperties:
                                        type: string
                                      description: >-
                                        matchLabels is a map of {key,value} pairs. A single {key,value} in the
                                        matchLabels map is equivalent to an element of matchExpressions, whose key field is
                                        "key", the operator is "In", and the values array contains only "value". The
                                        requirements are ANDed.
                                      type: object
                                  type: object
                                namespaces:
                                  description: >-
                                    namespaces specifies a static list of namespace names that the term applies to.
                                    The term is applied to the union of the namespaces listed in this field and the
                                    ones selected by namespaceSelector. null or empty namespaces list and null
                                    namespaceSelector means "this pod's namespace".
                                  items:
                                    type: string
                                  type: array
                                topologyKey:
                                  description: >-
                                    This pod should be co-located (affinity) or not co-located (anti-affinity) with
                                    the pods matching the labelSelector in the specified namespaces, where
                                    co-located is defined as running on a node whose value of the label with key topologyKey
                                    matches that of any node on which any of the selected pods is running. Empty
                                    topologyKey is not allowed.
                                  type: string
                              required:
                              - topologyKey
                              type: object
                            type: array
                        type: object
                      podAntiAffinity:
                        description: >-
                          Describes pod anti-affinity scheduling rules (e.g. avoid putting this pod in
                          the same node, zone, etc. as some other pod(s)).
                        properties:
                          preferredDuringSchedulingIgnoredDuringExecution:
                            description: >-
                              The scheduler will prefer to schedule pods to nodes that satisfy the
                              anti-affinity expressions specified by this field, but it may choose a node that violates
                              one or more of the expressions. The node that is most preferred is the one with
                              the greatest sum of weights, i.e. for each node that meets all of the scheduling
                              requirements (resource request, requiredDuringScheduling anti-affinity expressions,
                              etc.), compute a sum by iterating through the elements of this field and
                              subtracting "weight" from the sum if the node has pods which matches the corresponding
                              podAffinityTerm; the node(s) with the highest sum are the most preferred.
                            items:
                              description: >-
                                The weights of all of the matched WeightedPodAffinityTerm fields are added
                                per-node to find the most preferred node(s)
                              properties:
                                podAffinityTerm:
                                  description: Required. A pod affinity term, associated with the corresponding weight.
                                  properties:
                                    labelSelector:
                                      description: >-
                                        A label query over a set of resources, in this case pods. If it's null, this
                                        PodAffinityTerm matches with no Pods.
                                      properties:
                                        matchExpressions:
                                          description: >-
                                            matchExpressions is a list of label selector requirements. The requirements are
                                            ANDed.
                                          items:
                                            description: >-
                                              A label selector requirement is a selector that contains values, a key, and an
                                              operator that relates the key and values.
                                            properties:
                                              key:
                                                description: key is the label key that the selector applies to.
                                                type: string
                                              operator:
                                                description: >-
                                                  operator represents a key's relationship to a set of values. Valid operators
                                                  are In, NotIn, Exists and DoesNotExist.
                                                type: string
                                              values:
                                                description: >-
                                                  values is an array of string values. If the operator is In or NotIn, the values
                                                  array must be non-empty. If the operator is Exists or DoesNotExist, the values
                                                  array must be empty. This array is replaced during a strategic merge patch.
                                                items:
                                                  type: string
                                                type: array
                                            required:
                                            - key
                                            - operator
                                            type: object
                                          type: array
                                        matchLabels:
                                          additionalProperties:
                                            type: string
                                          description: >-
                                            matchLabels is a map of {key,value} pairs. A single {key,value} in the
                                            matchLabels map is equivalent to an element of matchExpressions, whose key field is
                                            "key", the operator is "In", and the values array contains only "value". The
                                            requirements are ANDed.
                                          type: object
                                      type: object
                                    matchLabelKeys:
                                      description: >-
                                        MatchLabelKeys is a set of pod label keys to select which pods will be taken
                                        into consideration. The keys are used to lookup values from the incoming pod
                                        labels, those key-value labels are merged with `labelSelector` as `key in (value)` to
                                        select the group of existing pods which pods will be taken into consideration for
                                        the incoming pod's pod (anti) affinity. Keys that don't exist in the incoming pod
                                        labels will be ignored. The default value is empty. The same key is forbidden to
                                        exist in both matchLabelKeys and labelSelector. Also, matchLabelKeys cannot be
                                        set when labelSelector isn't set.
                                      items:
                                        type: string
                                      type: array
                                    mismatchLabelKeys:
                                      description: >-
                                        MismatchLabelKeys is a set of pod label keys to select which pods will be taken
                                        into consideration. The keys are used to lookup values from the incoming pod
                                        labels, those key-value labels are merged with `labelSelector` as `key notin
                                        (value)` to select the group of existing pods which pods will be taken into
                                        consideration for the incoming pod's pod (anti) affinity. Keys that don't exist in the
                                        incoming pod labels will be ignored. The default value is empty. The same key is
                                        forbidden to exist in both mismatchLabelKeys and labelSelector. Also, mismatchLabelKeys
                                        cannot be set when labelSelector isn't set.
                                      items:
                                        type: string
                                      type: array
                                    namespaceSelector:
                                      description: >-
                                        A label query over the set of namespaces that the term applies to. The term is
                                        applied to the union of the namespaces selected by this field and the ones listed
                                        in the namespaces field. null selector and null or empty namespaces list means
                                        "this pod's namespace". An empty selector ({}) matches all namespaces.
                                      properties:
                                        matchExpressions:
                                          description: >-
                                            matchExpressions is a list of label selector requirements. The requirements are
                                            ANDed.
                                          items:
                                            description: >-
                                              A label selector requirement is a selector that contains values, a key, and an
                                              operator that relates the key and values.
                                            properties:
                                              key:
                                                description: key is the label key that the selector applies to.
                                                type: string
                                              operator:
                                                description: >-
                                                  operator represents a key's relationship to a set of values. Valid operators
                                                  are In, NotIn, Exists and DoesNotExist.
                                                type: string
                                              values:
                                                description: >-
                                                  values is an array of string values. If the operator is In or NotIn, the values
                                                  array must be non-empty. If the operator is Exists or DoesNotExist, the values
                                                  array must be empty. This array is replaced during a strategic merge patch.
                                                items:
                                                  type: string
                                                type: array
                                            required:
                                            - key
                                            - operator
                                            type: object
                                          type: array
                                        matchLabels:
                                          additionalProperties:
                                            type: string
                                          description: >-
                                            matchLabels is a map of {key,value} pairs. A single {key,value} in the
                                            matchLabels map is equivalent to an element of matchExpressions, whose key field is
                                            "key", the operator is "In", and the values array contains only "value". The
                                            requirements are ANDed.
                                          type: object
                                      type: object
                                    namespaces:
                                      description: >-
                                        namespaces specifies a static list of namespace names that the term applies to.
                                        The term is applied to the union of the namespaces listed in this field and the
                                        ones selected by namespaceSelector. null or empty namespaces list and null
                                        namespaceSelector means "this pod's namespace".
                                      items:
                                        type: string
                                      type: array
                                    topologyKey:
                                      description: >-
                                        This pod should be co-located (affinity) or not co-located (anti-affinity) with
                                        the pods matching the labelSelector in the specified namespaces, where
                                        co-located is defined as running on a node whose value of the label with key topologyKey
                                        matches that of any node on which any of the selected pods is running. Empty
                                        topologyKey is not allowed.
                                      type: string
                                  required:
                                  - topologyKey
                                  type: object
                                weight:
                                  description: >-
                                    weight associated with matching the corresponding podAffinityTerm, in the range
                                    1-100.
                                  format: int32
                                  type: integer
                              required:
                              - podAffinityTerm
                              - weight
                              type: object
                            type: array
                          requiredDuringSchedulingIgnoredDuringExecution:
                            description: >-
                              If the anti-affinity requirements specified by this field are not met at
                              scheduling time, the pod will not be scheduled onto the node. If the anti-affinity
                              requirements specified by this field cease to be met at some point during pod
                              execution (e.g. due to a pod label update), the system may or may not try to eventually
                              evict the pod from its node. When there are multiple elements, the lists of nodes
                              corresponding to each podAffinityTerm are intersected, i.e. all terms must be
                              satisfied.
                            items:
                              description: >-
                                Defines a set of pods (namely those matching the labelSelector relative to the
                                given namespace(s)) that this pod should be co-located (affinity) or not
                                co-located (anti-affinity) with, where co-located is defined as running on a node whose
                                value of the label with key <topologyKey> matches that of any node on which a pod
                                of the set of pods is running
                              properties:
                                labelSelector:
                                  description: >-
                                    A label query over a set of resources, in this case pods. If it's null, this
                                    PodAffinityTerm matches with no Pods.
                                  properties:
                                    matchExpressions:
                                      description: >-
                                        matchExpressions is a list of label selector requirements. The requirements are
                                        ANDed.
                                      items:
                                        description: >-
                                          A label selector requirement is a selector that contains values, a key, and an
                                          operator that relates the key and values.
                                        properties:
                                          key:
                                            description: key is the label key that the selector applies to.
                                            type: string
                                          operator:
                                            description: >-
                                              operator represents a key's relationship to a set of values. Valid operators
                                              are In, NotIn, Exists and DoesNotExist.
                                            type: string
                                          values:
                                            description: >-
                                              values is an array of string values. If the operator is In or NotIn, the values
                                              array must be non-empty. If the operator is Exists or DoesNotExist, the values
                                              array must be empty. This array is replaced during a strategic merge patch.
                                            items:
                                              type: string
                                            type: array
                                        required:
                                        - key
                                        - operator
                                        type: object
                                      type: array
                                    matchLabels:
                                      additionalProperties:
                                        type: string
                                      description: >-
                                        matchLabels is a map of {key,value} pairs. A single {key,value} in the
                                        matchLabels map is equivalent to an element of matchExpressions, whose key field is
                                        "key", the operator is "In", and the values array contains only "value". The
                                        requirements are ANDed.
                                      type: object
                                  type: object
                                matchLabelKeys:
                                  description: >-
                                    MatchLabelKeys is a set of pod label keys to select which pods will be taken
                                    into consideration. The keys are used to lookup values from the incoming pod
                                    labels, those key-value labels are merged with `labelSelector` as `key in (value)` to
                                    select the group of existing pods which pods will be taken into consideration for
                                    the incoming pod's pod (anti) affinity. Keys that don't exist in the incoming pod
                                    labels will be ignored. The default value is empty. The same key is forbidden to
                                    exist in both matchLabelKeys and labelSelector. Also, matchLabelKeys cannot be
                                    set when labelSelector isn't set.
                                  items:
                                    type: string
                                  type: array
                                mismatchLabelKeys:
                                  description: >-
                                    MismatchLabelKeys is a set of pod label keys to select which pods will be taken
                                    into consideration. The keys are used to lookup values from the incoming pod
                                    labels, those key-value labels are merged with `labelSelector` as `key notin
                                    (value)` to select the group of existing pods which pods will be taken into
                                    consideration for the incoming pod's pod (anti) affinity. Keys that don't exist in the
                                    incoming pod labels will be ignored. The default value is empty. The same key is
                                    forbidden to exist in both mismatchLabelKeys and labelSelector. Also, mismatchLabelKeys
                                    cannot be set when labelSelector isn't set.
                                  items:
                                    type: string
                                  type: array
                                namespaceSelector:
                                  description: >-
                                    A label query over the set of namespaces that the term applies to. The term is
                                    applied to the union of the namespaces selected by this field and the ones listed
                                    in the namespaces field. null selector and null or empty namespaces list means
                                    "this pod's namespace". An empty selector ({}) matches all namespaces.
                                  properties:
                                    matchExpressions:
                                      description: >-
                                        matchExpressions is a list of label selector requirements. The requirements are
                                        ANDed.
                                      items:
                                        description: >-
                                          A label selector requirement is a selector that contains values, a key, and an
                                          operator that relates the key and values.
                                        properties:
                                          key:
                                            description: key is the label key that the selector applies to.
                                            type: string
                                          operator:
                                            description: >-
                                              operator represents a key's relationship to a set of values. Valid operators
                                              are In, NotIn, Exists and DoesNotExist.
                                            type: string
                                          values:
                                            description: >-
                                              values is an array of string values. If the operator is In or NotIn, the values
                                              array must be non-empty. If the operator is Exists or DoesNotExist, the values
                                              array must be empty. This array is replaced during a strategic merge patch.
                                            items:
                                              type: string
                                            type: array
                                        required:
                                        - key
                                        - operator
                                        type: object
                                      type: array
                                    matchLabels:
                                      additionalProperties:
                                        type: string
                                      description: >-
                                        matchLabels is a map of {key,value} pairs. A single {key,value} in the
                                        matchLabels map is equivalent to an element of matchExpressions, whose key field is
                                        "key", the operator is "In", and the values array contains only "value". The
                                        requirements are ANDed.
                                      type: object
                                  type: object
                                namespaces:
                                  description: >-
                                    namespaces specifies a static list of namespace names that the term applies to.
                                    The term is applied to the union of the namespaces listed in this field and the
                                    ones selected by namespaceSelector. null or empty namespaces list and null
                                    namespaceSelector means "this pod's namespace".
                                  items:
                                    type: string
                                  type: array
                                topologyKey:
                                  description: >-
                                    This pod should be co-located (affinity) or not co-located (anti-affinity) with
                                    the pods matching the labelSelector in the specified namespaces, where
                                    co-located is defined as running on a node whose value of the label with key topologyKey
                                    matches that of any node on which any of the selected pods is running. Empty
                                    topologyKey is not allowed.
                                  type: string
                              required:
                              - topologyKey
                              type: object
                            type: array
                        type: object
                    type: object
                  annotations:
                    additionalProperties:
                      type: string
                    description: >-
                      Annotations to add to the pods. The prefixes app.kubernetes.io/ and
                      pliantdb.dev/ are reserved.
                    maxProperties: 32
                    type: object
                    x-kubernetes-validations:
                    - message: >-
                        annotations that start with app.kubernetes.io/ or pliantdb.dev/ are reserved
                        for the operator
                      rule: >-
                        self.all(key, !key.startsWith('app.kubernetes.io/') &&
                        !key.startsWith('pliantdb.dev/'))
                  env:
                    description: >-
                      Environment variables to add to the node's container, such as PLIANT_LOG_LEVEL.
                      Variables that set the data directory, ports, configuration file, node name or
                      token are reserved.
                    items:
                      description: EnvVar represents an environment variable present in a Container.
                      properties:
                        name:
                          description: >-
                            Name of the environment variable. May consist of any printable ASCII characters
                            except '='.
                          type: string
                        value:
                          description: "Variable references $(VAR_NAME) are expanded using the previously defined environment variables in the container and any service environment variables. If a variable cannot be resolved, the reference in the input string will be unchanged. Double $$ are reduced to a single $, which allows for escaping the $(VAR_NAME) syntax: i.e. \"$$(VAR_NAME)\" will produce the string literal \"$(VAR_NAME)\". Escaped references will never be expanded, regardless of whether the variable exists or not. Defaults to \"\"."
                          type: string
                        valueFrom:
                          description: >-
                            Source for the environment variable's value. Cannot be used if value is not
                            empty.
                          properties:
                            configMapKeyRef:
                              description: Selects a key of a ConfigMap.
                              properties:
                                key:
                                  description: The key to select.
                                  type: string
                                name:
                                  description: "Name of the referent. This field is effectively required, but due to backwards compatibility is allowed to be empty. Instances of this type with an empty value here are almost certainly wrong. More info: https://kubernetes.io/docs/concepts/overview/working-with-objects/names/#names"
                                  type: string
                                optional:
                                  description: Specify whether the ConfigMap or its key must be defined
                                  type: boolean
                              required:
                              - key
                              - name
                              type: object
                            fieldRef:
                              description: "Selects a field of the pod: supports metadata.name, metadata.namespace, `metadata.labels['<KEY>']`, `metadata.annotations['<KEY>']`, spec.nodeName, spec.serviceAccountName, status.hostIP, status.podIP, status.podIPs."
                              properties:
                                apiVersion:
                                  description: Version of the schema the FieldPath is written in terms of, defaults to "v1".
                                  type: string
                                fieldPath:
                                  description: Path of the field to select in the specified API version.
                                  type: string
                              required:
                              - fieldPath
                              type: object
                            fileKeyRef:
                              description: >-
                                FileKeyRef selects a key of the env file. Requires the EnvFiles feature gate to
                                be enabled.
                              properties:
                                key:
                                  description: >-
                                    The key within the env file. An invalid key will prevent the pod from starting.
                                    The keys defined within a source may consist of any printable ASCII characters
                                    except '='. During Alpha stage of the EnvFiles feature gate, the key size is
                                    limited to 128 characters.
                                  type: string
                                optional:
                                  description: |-
                                    Specify whether the file or its key must be defined. If the file or key does not exist, then the env var is not published. If optional is set to true and the specified key does not exist, the environment variable will not be set in the Pod's containers.
                                    
                                    If optional is set to false and the specified key does not exist, an error will be returned during Pod creation.
                                  type: boolean
                                path:
                                  description: >-
                                    The path within the volume from which to select the file. Must be relative and
                                    may not contain the '..' path or start with '..'.
                                  type: string
                                volumeName:
                                  description: The name of the volume mount containing the env file.
                                  type: string
                              required:
                              - key
                              - path
                              - volumeName
                              type: object
                            resourceFieldRef:
                              description: "Selects a resource of the container: only resources limits and requests (limits.cpu, limits.memory, limits.ephemeral-storage, requests.cpu, requests.memory and requests.ephemeral-storage) are currently supported."
                              properties:
                                containerName:
                                  description: "Container name: required for volumes, optional for env vars"
                                  type: string
                                divisor:
                                  description: Specifies the output format of the exposed resources, defaults to "1"
                                  nullable: true
                                  x-kubernetes-int-or-string: true
                                resource:
                                  description: "Required: resource to select"
                                  type: string
                              required:
                              - resource
                              type: object
                            secretKeyRef:
                              description: Selects a key of a secret in the pod's namespace
                              properties:
                                key:
                                  description: The key of the secret to select from.  Must be a valid secret key.
                                  type: string
                                name:
                                  description: "Name of the referent. This field is effectively required, but due to backwards compatibility is allowed to be empty. Instances of this type with an empty value here are almost certainly wrong. More info: https://kubernetes.io/docs/concepts/overview/working-with-objects/names/#names"
                                  type: string
                                optional:
                                  description: Specify whether the Secret or its key must be defined
                                  type: boolean
                              required:
                              - key
                              - name
                              type: object
                          type: object
                      required:
                      - name
                      type: object
                    maxItems: 64
                    type: array
                    x-kubernetes-list-map-keys:
                    - name
                    x-kubernetes-list-type: map
                    x-kubernetes-validations:
                    - message: >-
                        PLIANT_ADMIN_LISTEN, PLIANT_ADVERTISE, PLIANT_CERTIFICATE_FILE, PLIANT_CONFIG,
                        PLIANT_DATA, PLIANT_JOIN, PLIANT_LISTEN, PLIANT_NODES_LISTEN,
                        PLIANT_NODE_ATTRIBUTES, PLIANT_NODE_NAME, PLIANT_SHUTDOWN_TIMEOUT and PLIANT_TOKEN_FILE are reserved
                        for the operator
                      rule: >-
                        self.all(variable, !(variable.name in ['PLIANT_ADMIN_LISTEN',
                        'PLIANT_ADVERTISE', 'PLIANT_CERTIFICATE_FILE', 'PLIANT_CONFIG', 'PLIANT_DATA', 'PLIANT_JOIN',
                        'PLIANT_LISTEN', 'PLIANT_NODES_LISTEN', 'PLIANT_NODE_ATTRIBUTES', 'PLIANT_NODE_NAME',
                        'PLIANT_SHUTDOWN_TIMEOUT', 'PLIANT_TOKEN_FILE']))
                  imagePullSecrets:
                    description: Secrets for pulling the image.
                    items:
                      description: >-
                        LocalObjectReference contains enough information to let you locate the
                        referenced object inside the same namespace.
                      properties:
                        name:
                          description: "Name of the referent. This field is effectively required, but due to backwards compatibility is allowed to be empty. Instances of this type with an empty value here are almost certainly wrong. More info: https://kubernetes.io/docs/concepts/overview/working-with-objects/names/#names"
                          type: string
                      required:
                      - name
                      type: object
                    maxItems: 16
                    type: array
                  initContainers:
                    description: Containers to run before the node starts, as in a pod's initContainers.
                    items:
                      type: object
                      x-kubernetes-preserve-unknown-fields: true
                    maxItems: 16
                    type: array
                  labels:
                    additionalProperties:
                      type: string
                    description: >-
                      Labels to add to the pods. The prefixes app.kubernetes.io/ and pliantdb.dev/
                      are reserved.
                    maxProperties: 32
                    type: object
                    x-kubernetes-validations:
                    - message: >-
                        labels that start with app.kubernetes.io/ or pliantdb.dev/ are reserved for the
                        operator
                      rule: >-
                        self.all(key, !key.startsWith('app.kubernetes.io/') &&
                        !key.startsWith('pliantdb.dev/'))
                  nodeSelector:
                    additionalProperties:
                      type: string
                    description: Labels that a Kubernetes node must have to run this cluster's pods.
                    maxProperties: 32
                    type: object
                  priorityClassName:
                    description: The priority class of the pods.
                    maxLength: 253
                    minLength: 1
                    nullable: true
                    type: string
                  securityContext:
                    description: "Fields of a pod's securityContext. Each replaces the operator's default: runAsNonRoot, the RuntimeDefault seccomp profile and, except on OpenShift, 65532 as user, group and fsGroup."
                    nullable: true
                    type: object
                    x-kubernetes-preserve-unknown-fields: true
                  sidecars:
                    description: >-
                      Containers to run alongside the node, as in a pod's containers. The operator
                      validates them and reports errors in the Degraded condition.
                    items:
                      type: object
                      x-kubernetes-preserve-unknown-fields: true
                    maxItems: 16
                    type: array
                  terminationGracePeriodSeconds:
                    description: >-
                      Seconds that a pod has to stop, including up to 5 in which it keeps serving
                      while its endpoints are withdrawn. Defaults to 30.
                    format: int64
                    maximum: 3600.0
                    minimum: 5.0
                    nullable: true
                    type: integer
                  tolerations:
                    description: Taints of Kubernetes nodes that the pods tolerate.
                    items:
                      description: >-
                        The pod this Toleration is attached to tolerates any taint that matches the
                        triple <key,value,effect> using the matching operator <operator>.
                      properties:
                        effect:
                          description: >-
                            Effect indicates the taint effect to match. Empty means match all taint
                            effects. When specified, allowed values are NoSchedule, PreferNoSchedule and NoExecute.
                          type: string
                        key:
                          description: >-
                            Key is the taint key that the toleration applies to. Empty means match all
                            taint keys. If the key is empty, operator must be Exists; this combination means to
                            match all values and all keys.
                          type: string
                        operator:
                          description: >-
                            Operator represents a key's relationship to the value. Valid operators are
                            Exists, Equal, Lt, and Gt. Defaults to Equal. Exists is equivalent to wildcard for
                            value, so that a pod can tolerate all taints of a particular category. Lt and Gt
                            perform numeric comparisons (requires feature gate
                            TaintTolerationComparisonOperators).
                          type: string
                        tolerationSeconds:
                          description: >-
                            TolerationSeconds represents the period of time the toleration (which must be
                            of effect NoExecute, otherwise this field is ignored) tolerates the taint. By
                            default, it is not set, which means tolerate the taint forever (do not evict). Zero
                            and negative values will be treated as 0 (evict immediately) by the system.
                          format: int64
                          type: integer
                        value:
                          description: >-
                            Value is the taint value the toleration matches to. If the operator is Exists,
                            the value should be empty, otherwise just a regular string.
                          type: string
                      type: object
                    maxItems: 32
                    type: array
                  topologySpreadConstraints:
                    description: >-
                      How the pods are spread. Replaces the default, which prefers different
                      Kubernetes nodes and zones.
                    items:
                      description: >-
                        TopologySpreadConstraint specifies how to spread matching pods among the given
                        topology.
                      properties:
                        labelSelector:
                          description: >-
                            LabelSelector is used to find matching pods. Pods that match this label
                            selector are counted to determine the number of pods in their corresponding topology
                            domain.
                          properties:
                            matchExpressions:
                              description: >-
                                matchExpressions is a list of label selector requirements. The requirements are
                                ANDed.
                              items:
                                description: >-
                                  A label selector requirement is a selector that contains values, a key, and an
                                  operator that relates the key and values.
                                properties:
                                  key:
                                    description: key is the label key that the selector applies to.
                                    type: string
                                  operator:
                                    description: >-
                                      operator represents a key's relationship to a set of values. Valid operators
                                      are In, NotIn, Exists and DoesNotExist.
                                    type: string
                                  values:
                                    description: >-
                                      values is an array of string values. If the operator is In or NotIn, the values
                                      array must be non-empty. If the operator is Exists or DoesNotExist, the values
                                      array must be empty. This array is replaced during a strategic merge patch.
                                    items:
                                      type: string
                                    type: array
                                required:
                                - key
                                - operator
                                type: object
                              type: array
                            matchLabels:
                              additionalProperties:
                                type: string
                              description: >-
                                matchLabels is a map of {key,value} pairs. A single {key,value} in the
                                matchLabels map is equivalent to an element of matchExpressions, whose key field is
                                "key", the operator is "In", and the values array contains only "value". The
                                requirements are ANDed.
                              type: object
                          type: object
                        matchLabelKeys:
                          description: |-
                            MatchLabelKeys is a set of pod label keys to select the pods over which spreading will be calculated. The keys are used to lookup values from the incoming pod labels, those key-value labels are ANDed with labelSelector to select the group of existing pods over which spreading will be calculated for the incoming pod. The same key is forbidden to exist in both MatchLabelKeys and LabelSelector. MatchLabelKeys cannot be set when LabelSelector isn't set. Keys that don't exist in the incoming pod labels will be ignored. A null or empty list means only match against labelSelector.
                            
                            This is a beta field and requires the MatchLabelKeysInPodTopologySpread feature gate to be enabled (enabled by default).
                          items:
                            type: string
                          type: array
                        maxSkew:
                          description: "MaxSkew describes the degree to which pods may be unevenly distributed. When `whenUnsatisfiable=DoNotSchedule`, it is the maximum permitted difference between the number of matching pods in the target topology and the global minimum. The global minimum is the minimum number of matching pods in an eligible domain or zero if the number of eligible domains is less than MinDomains. For example, in a 3-zone cluster, MaxSkew is set to 1, and pods with the same labelSelector spread as 2/2/1: In this case, the global minimum is 1. | zone1 | zone2 | zone3 | |  P P  |  P P  |   P   | - if MaxSkew is 1, incoming pod can only be scheduled to zone3 to become 2/2/2; scheduling it onto zone1(zone2) would make the ActualSkew(3-1) on zone1(zone2) violate MaxSkew(1). - if MaxSkew is 2, incoming pod can be scheduled onto any zone. When `whenUnsatisfiable=ScheduleAnyway`, it is used to give higher precedence to topologies that satisfy it. It's a required field. Default value is 1 and 0 is not allowed."
                          format: int32
                          type: integer
                        minDomains:
                          description: |-
                            MinDomains indicates a minimum number of eligible domains. When the number of eligible domains with matching topology keys is less than minDomains, Pod Topology Spread treats "global minimum" as 0, and then the calculation of Skew is performed. And when the number of eligible domains with matching topology keys equals or greater than minDomains, this value has no effect on scheduling. As a result, when the number of eligible domains is less than minDomains, scheduler won't schedule more than maxSkew Pods to those domains. If value is nil, the constraint behaves as if MinDomains is equal to 1. Valid values are integers greater than 0. When value is not nil, WhenUnsatisfiable must be DoNotSchedule.
                            
                            For example, in a 3-zone cluster, MaxSkew is set to 2, MinDomains is set to 5 and pods with the same labelSelector spread as 2/2/2: | zone1 | zone2 | zone3 | |  P P  |  P P  |  P P  | The number of domains is less than 5(MinDomains), so "global minimum" is treated as 0. In this situation, new pod with the same labelSelector cannot be scheduled, because computed skew will be 3(3 - 0) if new Pod is scheduled to any of the three zones, it will violate MaxSkew.
                          format: int32
                          type: integer
                        nodeAffinityPolicy:
                          description: |-
                            NodeAffinityPolicy indicates how we will treat Pod's nodeAffinity/nodeSelector when calculating pod topology spread skew. Options are: - Honor: only nodes matching nodeAffinity/nodeSelector are included in the calculations. - Ignore: nodeAffinity/nodeSelector are ignored. All nodes are included in the calculations.
                            
                            If this value is nil, the behavior is equivalent to the Honor policy.
                          type: string
                        nodeTaintsPolicy:
                          description: |-
                            NodeTaintsPolicy indicates how we will treat node taints when calculating pod topology spread skew. Options are: - Honor: nodes without taints, along with tainted nodes for which the incoming pod has a toleration, are included. - Ignore: node taints are ignored. All nodes are included.
                            
                            If this value is nil, the behavior is equivalent to the Ignore policy.
                          type: string
                        topologyKey:
                          description: >-
                            TopologyKey is the key of node labels. Nodes that have a label with this key
                            and identical values are considered to be in the same topology. We consider each
                            <key, value> as a "bucket", and try to put balanced number of pods into each
                            bucket. We define a domain as a particular instance of a topology. Also, we define an
                            eligible domain as a domain whose nodes meet the requirements of
                            nodeAffinityPolicy and nodeTaintsPolicy. e.g. If TopologyKey is "kubernetes.io/hostname", each
                            Node is a domain of that topology. And, if TopologyKey is
                            "topology.kubernetes.io/zone", each zone is a domain of that topology. It's a required field.
                          type: string
                        whenUnsatisfiable:
                          description: |-
                            WhenUnsatisfiable indicates how to deal with a pod if it doesn't satisfy the spread constraint. - DoNotSchedule (default) tells the scheduler not to schedule it. - ScheduleAnyway tells the scheduler to schedule the pod in any location,
                              but giving higher precedence to topologies that would help reduce the
                              skew. A constraint is considered "Unsatisfiable" for an incoming pod if and only if every possible node assignment for that pod would violate "MaxSkew" on some topology. For example, in a 3-zone cluster, MaxSkew is set to 1, and pods with the same labelSelector spread as 3/1/1: | zone1 | zone2 | zone3 | | P P P |   P   |   P   | If WhenUnsatisfiable is set to DoNotSchedule, incoming pod can only be scheduled to zone2(zone3) to become 3/2/1(3/1/2) as ActualSkew(2-1) on zone2(zone3) satisfies MaxSkew(1). In other words, the cluster can still be imbalanced, but scheduler won't make it *more* imbalanced. It's a required field.
                          type: string
                      required:
                      - maxSkew
                      - topologyKey
                      - whenUnsatisfiable
                      type: object
                    maxItems: 16
                    type: array
                    x-kubernetes-list-map-keys:
                    - topologyKey
                    - whenUnsatisfiable
                    x-kubernetes-list-type: map
                  volumeMounts:
                    description: Mounts to add to the node's container, as in a container's volumeMounts.
                    items:
                      type: object
                      x-kubernetes-preserve-unknown-fields: true
                    maxItems: 32
                    type: array
                  volumes:
                    description: >-
                      Volumes to add, as in a pod's volumes. The names data, config, admin, nodes and
                      tls are reserved.
                    items:
                      type: object
                      x-kubernetes-preserve-unknown-fields: true
                    maxItems: 32
                    type: array
                type: object
              promotion:
                description: A one-time request to change the leader. Written by `kubectl pliant promote`.
                nullable: true
                properties:
                  force:
                    description: The precondition of a forced promotion.
                    enum:
                    - OldLeaderIsGone
                    - AcceptSplitBrain
                    nullable: true
                    type: string
                  node:
                    description: >-
                      The node to promote, such as quickstart-1. Leave it unset in Quorum mode, which
                      has no single leader. There, a request with `force` recovers the databases that
                      have permanently lost a majority of their voters from the surviving replicas.
                    maxLength: 63
                    minLength: 1
                    nullable: true
                    type: string
                  request:
                    description: >-
                      A unique identifier of this request, such as a timestamp. Each request runs
                      once and reports its result in status.promotion. Change the identifier to make a new
                      request.
                    maxLength: 63
                    minLength: 1
                    pattern: ^[A-Za-z0-9]([A-Za-z0-9._:-]*[A-Za-z0-9])?$
                    type: string
                required:
                - request
                type: object
              rebalance:
                description: >-
                  How data moves between the nodes. Defaults to automatic approval, automatic
                  pacing and a repair delay of 10m.
                nullable: true
                properties:
                  approval:
                    default: Automatic
                    description: Whether a plan needs manual approval. Repair and scale-in never do.
                    enum:
                    - Automatic
                    - Manual
                    type: string
                  bandwidth:
                    description: >-
                      Bytes per second, shared by all moves in the cluster, including repair and
                      scale-in. At least 1Ki. If unset, the nodes pace moves automatically.
                    maxLength: 24
                    nullable: true
                    pattern: ^[0-9]{1,15}(\.[0-9]{1,3})?(m|k|M|G|T|P|E|Ki|Mi|Gi|Ti|Pi|Ei)?$
                    type: string
                    x-kubernetes-validations:
                    - message: >-
                        bandwidth must be at least 1Ki (bytes per second); to stop rebalancing, set
                        approval to Manual
                      rule: "!quantity(self).isLessThan(quantity('1Ki'))"
                  maxConcurrentMoves:
                    description: >-
                      The maximum number of moves that run at once, from 1 to 63. If unset or 64, it
                      is automatic.
                    format: int32
                    maximum: 64.0
                    minimum: 1.0
                    nullable: true
                    type: integer
                  repairDelay:
                    default: 10m
                    description: >-
                      How long a node may be unreachable before its replicas are rebuilt on other
                      nodes. At least 10s.
                    maxLength: 18
                    minLength: 2
                    pattern: ^([1-9][0-9]{0,3}d)?([0-9]{1,5}h)?([0-9]{1,5}m)?([0-9]{1,5}s)?$
                    type: string
                    x-kubernetes-validations:
                    - message: repairDelay must be at least 10s
                      rule: "(duration(self.replace('d', 'h')).getSeconds() + (self.contains('d') ? 82800 * int(self.find('^[0-9]+')) : 0)) >= 10"
                  shardSize:
                    default: 1Gi
                    description: >-
                      The size above which a shard is split in Quorum mode, before compression. At
                      least 64Ki. Splits and merges are part of rebalancing plans.
                    maxLength: 24
                    pattern: ^[0-9]{1,15}(\.[0-9]{1,3})?(m|k|M|G|T|P|E|Ki|Mi|Gi|Ti|Pi|Ei)?$
                    type: string
                    x-kubernetes-validations:
                    - message: shardSize must be at least 64Ki
                      rule: "!quantity(self).isLessThan(quantity('64Ki'))"
                type: object
              replicationFactor:
                default: 3
                description: "The number of replicas of each database in Quorum mode: 3, 5 or 7, which tolerate the loss of one, two or three nodes. In OneLeader mode every node has a replica."
                format: int32
                type: integer
                x-kubernetes-validations:
                - message: "replicationFactor must be 3, 5 or 7: an even number adds no fault tolerance"
                  rule: self in [3, 5, 7]
              resources:
                description: >-
                  The CPU and memory of each node. Defaults to requests of 100m CPU and 256Mi
                  memory, and a memory limit of 512Mi. A change restarts the nodes.
                nullable: true
                properties:
                  limits:
                    additionalProperties:
                      maxLength: 24
                      minimum: 0.0
                      pattern: ^[0-9]{1,15}(\.[0-9]{1,3})?(m|k|M|G|T|P|E|Ki|Mi|Gi|Ti|Pi|Ei)?$
                      x-kubernetes-int-or-string: true
                    description: >-
                      Resource limits by name. The memory limit also sizes the node's block cache and
                      write buffers, and must be at least 128Mi.
                    maxProperties: 16
                    type: object
                    x-kubernetes-validations:
                    - message: "limits.memory must be at least 128Mi: below that a node cannot hold its write buffers and cache"
                      rule: "!('memory' in self) || (type(self['memory']) == int ? self['memory'] >= 134217728 : !quantity(self['memory']).isLessThan(quantity('128Mi')))"
                  requests:
                    additionalProperties:
                      maxLength: 24
                      minimum: 0.0
                      pattern: ^[0-9]{1,15}(\.[0-9]{1,3})?(m|k|M|G|T|P|E|Ki|Mi|Gi|Ti|Pi|Ei)?$
                      x-kubernetes-int-or-string: true
                    description: "Resource requests by name: cpu, memory, ephemeral-storage, hugepages-SIZE or an extended resource. A quantity is an integer or a string, such as 2, 500m or \"0.5\"."
                    maxProperties: 16
                    type: object
                type: object
                x-kubernetes-validations:
                - message: requests cannot be greater than limits
                  rule: "!has(self.limits) || !has(self.requests) || ['cpu', 'memory', 'ephemeral-storage'].all(name, !(name in self.requests) || !(name in self.limits) || !(type(self.requests[name]) == int ? quantity('0').add(int(self.requests[name])) : quantity(self.requests[name])).isGreaterThan(type(self.limits[name]) == int ? quantity('0').add(int(self.limits[name])) : quantity(self.limits[name])))"
              roles:
                default: AllInOne
                description: >-
                  Whether stateless servers and workers run beside the nodes. It can be changed
                  at any time. A change restarts the nodes.
                enum:
                - AllInOne
                - ServerWorker
                type: string
              servers:
                description: The servers, if roles is ServerWorker. Defaults to two.
                nullable: true
                properties:
                  replicas:
                    default: 2
                    description: The number of servers.
                    format: int32
                    maximum: 100.0
                    minimum: 1.0
                    type: integer
                  resources:
                    description: >-
                      The CPU and memory of each server. The defaults are those of a node. A
                      sixteenth of the memory limit caches responses.
                    nullable: true
                    properties:
                      limits:
                        additionalProperties:
                          maxLength: 24
                          minimum: 0.0
                          pattern: ^[0-9]{1,15}(\.[0-9]{1,3})?(m|k|M|G|T|P|E|Ki|Mi|Gi|Ti|Pi|Ei)?$
                          x-kubernetes-int-or-string: true
                        description: >-
                          Resource limits by name. The memory limit also sizes the node's block cache and
                          write buffers, and must be at least 128Mi.
                        maxProperties: 16
                        type: object
                        x-kubernetes-validations:
                        - message: "limits.memory must be at least 128Mi: below that a node cannot hold its write buffers and cache"
                          rule: "!('memory' in self) || (type(self['memory']) == int ? self['memory'] >= 134217728 : !quantity(self['memory']).isLessThan(quantity('128Mi')))"
                      requests:
                        additionalProperties:
                          maxLength: 24
                          minimum: 0.0
                          pattern: ^[0-9]{1,15}(\.[0-9]{1,3})?(m|k|M|G|T|P|E|Ki|Mi|Gi|Ti|Pi|Ei)?$
                          x-kubernetes-int-or-string: true
                        description: "Resource requests by name: cpu, memory, ephemeral-storage, hugepages-SIZE or an extended resource. A quantity is an integer or a string, such as 2, 500m or \"0.5\"."
                        maxProperties: 16
                        type: object
                    type: object
                type: object
              serviceAccount:
                description: Additions to the pods' ServiceAccount. A change does not restart the nodes.
                nullable: true
                properties:
                  annotations:
                    additionalProperties:
                      type: string
                    description: >-
                      Annotations for the ServiceAccount, such as those of a cloud's workload
                      identity.
                    maxProperties: 32
                    type: object
                type: object
              services:
                description: >-
                  Exposes the database outside the Kubernetes cluster. By default it is not
                  exposed.
                nullable: true
                properties:
                  any:
                    description: The Service NAME, which routes to any node.
                    nullable: true
                    properties:
                      allowPlaintext:
                        description: >-
                          Allows a NodePort or LoadBalancer for HTTP without spec.tls, for example
                          because the load balancer terminates TLS. Tokens and data then reach the pods
                          unencrypted.
                        type: boolean
                      annotations:
                        additionalProperties:
                          type: string
                        description: Annotations for the Service, such as load balancer settings.
                        maxProperties: 32
                        type: object
                      externalTrafficPolicy:
                        description: How a Service routes external traffic.
                        enum:
                        - Cluster
                        - Local
                        nullable: true
                        type: string
                      loadBalancerClass:
                        description: >-
                          The load balancer implementation. Kubernetes refuses to change it while the
                          type is LoadBalancer.
                        maxLength: 317
                        minLength: 1
                        nullable: true
                        type: string
                      protocols:
                        description: "The protocols to expose: HTTP (TCP 6480, with WebSocket) and QUIC (UDP 6481). Defaults to both, but to HTTP for a LoadBalancer, because many load balancers refuse to mix TCP and UDP. A load balancer that already serves both keeps them."
                        items:
                          description: A client protocol.
                          enum:
                          - HTTP
                          - QUIC
                          type: string
                        maxItems: 2
                        minItems: 1
                        type: array
                      type:
                        default: ClusterIP
                        description: "The Service type: ClusterIP (internal only), NodePort or LoadBalancer."
                        enum:
                        - ClusterIP
                        - NodePort
                        - LoadBalancer
                        type: string
                    type: object
                    x-kubernetes-validations:
                    - message: loadBalancerClass needs type LoadBalancer
                      rule: "!has(self.loadBalancerClass) || self.type == 'LoadBalancer'"
                    - message: externalTrafficPolicy needs type NodePort or LoadBalancer
                      rule: "!has(self.externalTrafficPolicy) || self.type != 'ClusterIP'"
                  leader:
                    description: >-
                      The Service NAME-leader, which routes to the leader, or to any node in Quorum
                      mode.
                    nullable: true
                    properties:
                      allowPlaintext:
                        description: >-
                          Allows a NodePort or LoadBalancer for HTTP without spec.tls, for example
                          because the load balancer terminates TLS. Tokens and data then reach the pods
                          unencrypted.
                        type: boolean
                      annotations:
                        additionalProperties:
                          type: string
                        description: Annotations for the Service, such as load balancer settings.
                        maxProperties: 32
                        type: object
                      externalTrafficPolicy:
                        description: How a Service routes external traffic.
                        enum:
                        - Cluster
                        - Local
                        nullable: true
                        type: string
                      loadBalancerClass:
                        description: >-
                          The load balancer implementation. Kubernetes refuses to change it while the
                          type is LoadBalancer.
                        maxLength: 317
                        minLength: 1
                        nullable: true
                        type: string
                      protocols:
                        description: "The protocols to expose: HTTP (TCP 6480, with WebSocket) and QUIC (UDP 6481). Defaults to both, but to HTTP for a LoadBalancer, because many load balancers refuse to mix TCP and UDP. A load balancer that already serves both keeps them."
                        items:
                          description: A client protocol.
                          enum:
                          - HTTP
                          - QUIC
                          type: string
                        maxItems: 2
                        minItems: 1
                        type: array
                      type:
                        default: ClusterIP
                        description: "The Service type: ClusterIP (internal only), NodePort or LoadBalancer."
                        enum:
                        - ClusterIP
                        - NodePort
                        - LoadBalancer
                        type: string
                    type: object
                    x-kubernetes-validations:
                    - message: loadBalancerClass needs type LoadBalancer
                      rule: "!has(self.loadBalancerClass) || self.type == 'LoadBalancer'"
                    - message: externalTrafficPolicy needs type NodePort or LoadBalancer
                      rule: "!has(self.externalTrafficPolicy) || self.type != 'ClusterIP'"
                  replicas:
                    description: >-
                      The Service NAME-replicas, which routes to the followers, or to any node in
                      Quorum mode.
                    nullable: true
                    properties:
                      allowPlaintext:
                        description: >-
                          Allows a NodePort or LoadBalancer for HTTP without spec.tls, for example
                          because the load balancer terminates TLS. Tokens and data then reach the pods
                          unencrypted.
                        type: boolean
                      annotations:
                        additionalProperties:
                          type: string
                        description: Annotations for the Service, such as load balancer settings.
                        maxProperties: 32
                        type: object
                      externalTrafficPolicy:
                        description: How a Service routes external traffic.
                        enum:
                        - Cluster
                        - Local
                        nullable: true
                        type: string
                      loadBalancerClass:
                        description: >-
                          The load balancer implementation. Kubernetes refuses to change it while the
                          type is LoadBalancer.
                        maxLength: 317
                        minLength: 1
                        nullable: true
                        type: string
                      protocols:
                        description: "The protocols to expose: HTTP (TCP 6480, with WebSocket) and QUIC (UDP 6481). Defaults to both, but to HTTP for a LoadBalancer, because many load balancers refuse to mix TCP and UDP. A load balancer that already serves both keeps them."
                        items:
                          description: A client protocol.
                          enum:
                          - HTTP
                          - QUIC
                          type: string
                        maxItems: 2
                        minItems: 1
                        type: array
                      type:
                        default: ClusterIP
                        description: "The Service type: ClusterIP (internal only), NodePort or LoadBalancer."
                        enum:
                        - ClusterIP
                        - NodePort
                        - LoadBalancer
                        type: string
                    type: object
                    x-kubernetes-validations:
                    - message: loadBalancerClass needs type LoadBalancer
                      rule: "!has(self.loadBalancerClass) || self.type == 'LoadBalancer'"
                    - message: externalTrafficPolicy needs type NodePort or LoadBalancer
                      rule: "!has(self.externalTrafficPolicy) || self.type != 'ClusterIP'"
                type: object
              storage:
                description: The volume of each node.
                properties:
                  maxSize:
                    description: >-
                      The size up to which volumes grow by themselves, before they are 70 % full. The
                      storage class must set allowVolumeExpansion. It also applies to node groups.
                    maxLength: 24
                    nullable: true
                    pattern: ^[0-9]{1,15}(\.[0-9]{1,3})?(m|k|M|G|T|P|E|Ki|Mi|Gi|Ti|Pi|Ei)?$
                    type: string
                  retention:
                    default: Retain
                    description: >-
                      What happens to the volumes when this PliantCluster is deleted. Retain keeps
                      them, and a new PliantCluster with the same name reuses the data. Delete deletes
                      the volumes and their data.
                    enum:
                    - Retain
                    - Delete
                    type: string
                  size:
                    description: >-
                      The size of each node's volume, such as 10Gi. It can be increased if the
                      storage class sets allowVolumeExpansion. Existing volumes cannot shrink.
                    maxLength: 24
                    pattern: ^[0-9]{1,15}(\.[0-9]{1,3})?(m|k|M|G|T|P|E|Ki|Mi|Gi|Ti|Pi|Ei)?$
                    type: string
                    x-kubernetes-validations:
                    - message: "size must be at least 256Mi: the node reserves at least 64Mi of free space"
                      rule: "!quantity(self).isLessThan(quantity('256Mi'))"
                  storageClassName:
                    description: >-
                      The storage class of the volumes. Defaults to the Kubernetes cluster's default
                      class. Immutable.
                    maxLength: 253
                    minLength: 1
                    nullable: true
                    type: string
                required:
                - size
                type: object
                x-kubernetes-validations:
                - message: >-
                    storageClassName cannot be changed, because a volume's storage class is
                    immutable. Create a PliantCluster with the new class and copy the documents over
                  reason: FieldValueForbidden
                  rule: >-
                    has(self.storageClassName) == has(oldSelf.storageClassName) &&
                    (!has(self.storageClassName) || self.storageClassName == oldSelf.storageClassName)
                - message: "maxSize cannot be less than size: raise maxSize, or remove it"
                  rule: "!has(self.maxSize) || !quantity(self.maxSize).isLessThan(quantity(self.size))"
              tenants:
                description: >-
                  The other namespaces that may have PliantDatabases, PliantUsers and PliantRoles
                  in this cluster. The first entry that selects a namespace applies. By default
                  there are none.
                items:
                  description: Namespaces that may use the cluster, and their limits.
                  properties:
                    maxDatabases:
                      description: >-
                        The most databases of each namespace, including retained ones. By default there
                        is no limit.
                      format: int32
                      minimum: 0.0
                      nullable: true
                      type: integer
                    namespaceSelector:
                      description: Selects namespaces by their labels. An empty selector selects all.
                      properties:
                        matchExpressions:
                          description: >-
                            matchExpressions is a list of label selector requirements. The requirements are
                            ANDed.
                          items:
                            description: >-
                              A label selector requirement is a selector that contains values, a key, and an
                              operator that relates the key and values.
                            properties:
                              key:
                                description: key is the label key that the selector applies to.
                                type: string
                              operator:
                                description: >-
                                  operator represents a key's relationship to a set of values. Valid operators
                                  are In, NotIn, Exists and DoesNotExist.
                                type: string
                              values:
                                description: >-
                                  values is an array of string values. If the operator is In or NotIn, the values
                                  array must be non-empty. If the operator is Exists or DoesNotExist, the values
                                  array must be empty. This array is replaced during a strategic merge patch.
                                items:
                                  type: string
                                type: array
                            required:
                            - key
                            - operator
                            type: object
                          type: array
                        matchLabels:
                          additionalProperties:
                            type: string
                          description: >-
                            matchLabels is a map of {key,value} pairs. A single {key,value} in the
                            matchLabels map is equivalent to an element of matchExpressions, whose key field is
                            "key", the operator is "In", and the values array contains only "value". The
                            requirements are ANDed.
                          type: object
                      type: object
                  required:
                  - namespaceSelector
                  type: object
                maxItems: 64
                type: array
              tls:
                description: >-
                  The TLS certificate for client connections. If unset, HTTP and WebSocket are
                  unencrypted, and QUIC uses a self-signed certificate whose fingerprint the node
                  logs. Changing any field except names restarts the nodes. Traffic between nodes
                  always uses mutual TLS.
                nullable: true
                properties:
                  issuer:
                    description: The issuer of certificates.
                    enum:
                    - SelfManaged
                    - CertManager
                    nullable: true
                    type: string
                  issuerRef:
                    description: >-
                      The cert-manager issuer. It must populate ca.crt and allow URI SANs and client
                      authentication, as CA issuers do.
                    nullable: true
                    properties:
                      kind:
                        default: Issuer
                        description: Issuer, in the cluster's namespace, or ClusterIssuer.
                        enum:
                        - Issuer
                        - ClusterIssuer
                        type: string
                      name:
                        description: The name of the issuer.
                        maxLength: 253
                        minLength: 1
                        type: string
                    required:
                    - name
                    type: object
                  names:
                    description: "Additional subject alternative names for the server certificate, such as a load balancer's address: IP addresses, or DNS names such as db.example.com or *.db.example.com. The Service names are always included. A change does not restart the nodes."
                    items:
                      maxLength: 253
                      minLength: 1
                      pattern: >-
                        ^([0-9a-fA-F:.]*:[0-9a-fA-F:.]*|([*][.])?[a-z0-9]([-a-z0-9]{0,61}[a-z0-9])?([.][a-z0-9]([-a-z0-9]{0,61}[a-z0-9])?)*)$
                      type: string
                    maxItems: 32
                    type: array
                    x-kubernetes-list-type: set
                    x-kubernetes-validations:
                    - message: >-
                        a name that contains a colon or ends in a numeric label must be a valid IP
                        address, such as 192.0.2.10 or 2001:db8::1
                      rule: >-
                        self.all(name, isIP(name) || (!name.contains(':') &&
                        !name.matches('(^|[.])[0-9]+$')))
                  secretName:
                    description: >-
                      A Secret of type kubernetes.io/tls in the cluster's namespace, with the keys
                      tls.crt and tls.key. The nodes reload it within two minutes of a change, without a
                      restart.
                    maxLength: 253
                    minLength: 1
                    nullable: true
                    pattern: ^[a-z0-9]([-a-z0-9.]*[a-z0-9])?$
                    type: string
                type: object
                x-kubernetes-validations:
                - message: >-
                    set exactly one of secretName (to use your own certificate) and issuer (to have
                    one issued)
                  rule: has(self.secretName) != has(self.issuer)
                - message: issuerRef is required if issuer is CertManager, and not allowed otherwise
                  rule: (has(self.issuer) && self.issuer == 'CertManager') == has(self.issuerRef)
                - message: "names requires issuer: the operator cannot add names to your own certificate"
                  rule: "!has(self.names) || has(self.issuer)"
              trustedProxies:
                description: >-
                  The IP addresses or CIDR ranges of the proxies whose X-Forwarded-For header
                  names the client. A change restarts the nodes.
                items:
                  maxLength: 49
                  pattern: ^[0-9a-fA-F:.]+(/[1-9][0-9]{0,2})?$
                  type: string
                maxItems: 256
                type: array
              version:
                description: >-
                  The PliantDB version to run, such as 0.1.0. If version and image are both
                  unset, the nodes run the version that was the operator's default when this spec last
                  changed.
                nullable: true
                pattern: ^[A-Za-z0-9]([A-Za-z0-9._-]{0,61}[A-Za-z0-9])?$
                type: string
              workers:
                description: The workers, if roles is ServerWorker. Defaults to one.
                nullable: true
                properties:
                  concurrency:
                    default: 4
                    description: >-
                      The number of tasks that each worker runs at once. Each function call can use
                      64Mi of memory.
                    format: int32
                    maximum: 1024.0
                    minimum: 1.0
                    type: integer
                  max:
                    description: >-
                      The largest number of workers. Defaults to min. In between, the operator runs
                      as many as the queued and running tasks can occupy.
                    format: int32
                    maximum: 100.0
                    minimum: 1.0
                    nullable: true
                    type: integer
                  min:
                    description: The smallest number of workers. Defaults to 1.
                    format: int32
                    maximum: 100.0
                    minimum: 1.0
                    nullable: true
                    type: integer
                  replicas:
                    description: A fixed number of workers. Mutually exclusive with min and max.
                    format: int32
                    maximum: 100.0
                    minimum: 1.0
                    nullable: true
                    type: integer
                  resources:
                    description: >-
                      The CPU and memory of each worker. The defaults are those of a node. Set a CPU
                      limit if workers share machines with nodes.
                    nullable: true
                    properties:
                      limits:
                        additionalProperties:
                          maxLength: 24
                          minimum: 0.0
                          pattern: ^[0-9]{1,15}(\.[0-9]{1,3})?(m|k|M|G|T|P|E|Ki|Mi|Gi|Ti|Pi|Ei)?$
                          x-kubernetes-int-or-string: true
                        description: >-
                          Resource limits by name. The memory limit also sizes the node's block cache and
                          write buffers, and must be at least 128Mi.
                        maxProperties: 16
                        type: object
                        x-kubernetes-validations:
                        - message: "limits.memory must be at least 128Mi: below that a node cannot hold its write buffers and cache"
                          rule: "!('memory' in self) || (type(self['memory']) == int ? self['memory'] >= 134217728 : !quantity(self['memory']).isLessThan(quantity('128Mi')))"
                      requests:
                        additionalProperties:
                          maxLength: 24
                          minimum: 0.0
                          pattern: ^[0-9]{1,15}(\.[0-9]{1,3})?(m|k|M|G|T|P|E|Ki|Mi|Gi|Ti|Pi|Ei)?$
                          x-kubernetes-int-or-string: true
                        description: "Resource requests by name: cpu, memory, ephemeral-storage, hugepages-SIZE or an extended resource. A quantity is an integer or a string, such as 2, 500m or \"0.5\"."
                        maxProperties: 16
                        type: object
                    type: object
                  scaleDownDelay:
                    default: 5m
                    description: How long the load must stay lower before workers are removed, up to 1h.
                    maxLength: 18
                    minLength: 2
                    pattern: ^([1-9][0-9]{0,3}d)?([0-9]{1,5}h)?([0-9]{1,5}m)?([0-9]{1,5}s)?$
                    type: string
                    x-kubernetes-validations:
                    - message: scaleDownDelay must be at most 1h
                      rule: "(duration(self.replace('d', 'h')).getSeconds() + (self.contains('d') ? 82800 * int(self.find('^[0-9]+')) : 0)) <= 3600"
                type: object
                x-kubernetes-validations:
                - message: set either replicas for a fixed number of workers, or min and max
                  rule: "!has(self.replicas) || !(has(self.min) || has(self.max))"
                - message: min cannot be greater than max
                  rule: "!has(self.min) || !has(self.max) || self.min <= self.max"
            required:
            - storage
            type: object
            x-kubernetes-validations:
            - message: "set version or image, not both: the image determines the version"
              rule: "!(has(self.version) && has(self.image))"
            - message: "encryption cannot be turned on or off in an existing cluster: create another PliantCluster and copy the documents over"
              rule: has(self.encryption) == has(oldSelf.encryption)
            - message: "nodes cannot be less than the sum of the node groups: lower the nodes of a group instead"
              rule: "!has(self.nodeGroups) || self.nodes == 1 || self.nodes == oldSelf.nodes || self.nodes >= self.nodeGroups.map(group, group.nodes).sum()"
            - message: "storage.maxSize cannot be less than the storage.size of a node group: raise maxSize, or remove it"
              rule: "!has(self.storage.maxSize) || !has(self.nodeGroups) || self.nodeGroups.all(group, !has(group.storage) || !has(group.storage.size) || !quantity(self.storage.maxSize).isLessThan(quantity(group.storage.size)))"
            - message: "autoscaling needs Quorum mode, in which more nodes add capacity: set nodes to 3 or more, and remove mode"
              rule: "!has(self.autoscaling) || (has(self.mode) ? self.mode == 'Quorum' : [self.nodes, has(self.nodeGroups) ? self.nodeGroups.map(group, group.nodes).sum() : 1].max() >= 3)"
            - message: "autoscaling.maxNodes cannot be less than the number of nodes, which is the minimum: raise maxNodes"
              rule: "!has(self.autoscaling) || self.autoscaling.maxNodes >= [self.nodes, has(self.nodeGroups) ? self.nodeGroups.map(group, group.nodes).sum() : 1].max()"
            - message: "Quorum mode needs at least 3 nodes: a smaller cluster cannot tolerate a node failure"
              rule: "!has(self.mode) || self.mode != 'Quorum' || [self.nodes, has(self.nodeGroups) ? self.nodeGroups.map(group, group.nodes).sum() : 1].max() >= 3"
            - message: replicationFactor cannot be greater than the number of nodes
              rule: "!(has(self.mode) ? self.mode == 'Quorum' : [self.nodes, has(self.nodeGroups) ? self.nodeGroups.map(group, group.nodes).sum() : 1].max() >= 3) || [self.nodes, has(self.nodeGroups) ? self.nodeGroups.map(group, group.nodes).sum() : 1].max() >= self.replicationFactor"
            - message: "fewer than 3 nodes would end Quorum mode: set mode to OneLeader to accept that a failover can lose acknowledged writes"
              rule: "has(self.mode) || [self.nodes, has(self.nodeGroups) ? self.nodeGroups.map(group, group.nodes).sum() : 1].max() >= 3 || !(has(oldSelf.mode) ? oldSelf.mode == 'Quorum' : [oldSelf.nodes, has(oldSelf.nodeGroups) ? oldSelf.nodeGroups.map(group, group.nodes).sum() : 1].max() >= 3)"
            - message: "services.any would expose tokens and data in plain text: set tls, such as {issuer: SelfManaged}, or set services.any.allowPlaintext to true if a load balancer terminates TLS"
              optionalOldSelf: true
              rule: "!(!has(self.tls) && has(self.services) && has(self.services.any) && self.services.any.type != 'ClusterIP' && (!has(self.services.any.protocols) || self.services.any.protocols != ['QUIC']) && !(has(self.services.any.allowPlaintext) && self.services.any.allowPlaintext)) || (oldSelf.hasValue() && (!has(oldSelf.value().tls) && has(oldSelf.value().services) && has(oldSelf.value().services.any) && oldSelf.value().services.any.type != 'ClusterIP' && (!has(oldSelf.value().services.any.protocols) || oldSelf.value().services.any.protocols != ['QUIC']) && !(has(oldSelf.value().services.any.allowPlaintext) && oldSelf.value().services.any.allowPlaintext)))"
            - message: "services.leader would expose tokens and data in plain text: set tls, such as {issuer: SelfManaged}, or set services.leader.allowPlaintext to true if a load balancer terminates TLS"
              optionalOldSelf: true
              rule: "!(!has(self.tls) && has(self.services) && has(self.services.leader) && self.services.leader.type != 'ClusterIP' && (!has(self.services.leader.protocols) || self.services.leader.protocols != ['QUIC']) && !(has(self.services.leader.allowPlaintext) && self.services.leader.allowPlaintext)) || (oldSelf.hasValue() && (!has(oldSelf.value().tls) && has(oldSelf.value().services) && has(oldSelf.value().services.leader) && oldSelf.value().services.leader.type != 'ClusterIP' && (!has(oldSelf.value().services.leader.protocols) || oldSelf.value().services.leader.protocols != ['QUIC']) && !(has(oldSelf.value().services.leader.allowPlaintext) && oldSelf.value().services.leader.allowPlaintext)))"
            - message: "services.replicas would expose tokens and data in plain text: set tls, such as {issuer: SelfManaged}, or set services.replicas.allowPlaintext to true if a load balancer terminates TLS"
              optionalOldSelf: true
              rule: "!(!has(self.tls) && has(self.services) && has(self.services.replicas) && self.services.replicas.type != 'ClusterIP' && (!has(self.services.replicas.protocols) || self.services.replicas.protocols != ['QUIC']) && !(has(self.services.replicas.allowPlaintext) && self.services.replicas.allowPlaintext)) || (oldSelf.hasValue() && (!has(oldSelf.value().tls) && has(oldSelf.value().services) && has(oldSelf.value().services.replicas) && oldSelf.value().services.replicas.type != 'ClusterIP' && (!has(oldSelf.value().services.replicas.protocols) || oldSelf.value().services.replicas.protocols != ['QUIC']) && !(has(oldSelf.value().services.replicas.allowPlaintext) && oldSelf.value().services.replicas.allowPlaintext)))"
            - message: "failover.policy Automatic needs at least 3 nodes: two nodes cannot tell a failed peer from a network partition"
              rule: "!has(self.failover) || !has(self.failover.policy) || self.failover.policy != 'Automatic' || [self.nodes, has(self.nodeGroups) ? self.nodeGroups.map(group, group.nodes).sum() : 1].max() >= 3"
          status:
            default:
              observedGeneration: -1
            description: The observed state of the cluster.
            nullable: true
            properties:
              applyVersion:
                description: >-
                  The apply version that the nodes last reported. Below 11, they upgrade only by
                  restarting together.
                format: int32
                nullable: true
                type: integer
              capacity:
                description: The cluster's size, its use, and what changes next.
                nullable: true
                properties:
                  diskPercent:
                    description: >-
                      The use of the fullest disk. At 100, the node rejects writes. It follows
                      changes of two points or more.
                    format: int32
                    nullable: true
                    type: integer
                  fullAt:
                    description: >-
                      When the first disk is expected to be full at its present size, if that is
                      within 90 days.
                    format: date-time
                    nullable: true
                    type: string
                  limit:
                    description: Why a target is missed, or why a change has failed.
                    nullable: true
                    type: string
                  next:
                    description: The next change of the size. It is also in status.pendingOperations.
                    nullable: true
                    properties:
                      action:
                        description: GrowVolumes, AddNodes or RemoveNodes.
                        enum:
                        - Rebalance
                        - Split
                        - Merge
                        - LeaderTransfer
                        - ModeSwitch
                        - Upgrade
                        - CertificateRotation
                        - Migration
                        - GrowVolumes
                        - AddNodes
                        - RemoveNodes
                        type: string
                      at:
                        description: When it starts. Absent if it has started, or waits for a person.
                        format: date-time
                        nullable: true
                        type: string
                      reason:
                        description: Its cause and its expected effect.
                        type: string
                    required:
                    - action
                    - reason
                    type: object
                  nodes:
                    description: The number of nodes that the cluster should have now.
                    format: int32
                    type: integer
                  peakCpuPercent:
                    description: >-
                      The CPU use of the busiest node at the week's peak, once the cluster is
                      balanced. Only in Quorum mode.
                    format: int32
                    nullable: true
                    type: integer
                  recommendations:
                    description: >-
                      The changes that the operator would make if storage.maxSize and autoscaling
                      were set.
                    items:
                      type: string
                    type: array
                  volumeSize:
                    description: The size that the largest volumes should have now.
                    maxLength: 24
                    nullable: true
                    pattern: ^[0-9]{1,15}(\.[0-9]{1,3})?(m|k|M|G|T|P|E|Ki|Mi|Gi|Ti|Pi|Ei)?$
                    type: string
                required:
                - nodes
                type: object
              cluster:
                description: The cluster ID. Once it is set, no node bootstraps a new cluster.
                nullable: true
                type: string
              conditions:
                description: >-
                  Ready, Progressing, Degraded and others, each with a reason and a message.
                  docs/reference/conditions.md lists them all.
                items:
                  description: >-
                    Condition contains details for one aspect of the current state of this API
                    Resource.
                  properties:
                    lastTransitionTime:
                      description: >-
                        lastTransitionTime is the last time the condition transitioned from one status
                        to another. This should be when the underlying condition changed.  If that is not
                        known, then using the time when the API field changed is acceptable.
                      format: date-time
                      type: string
                    message:
                      description: >-
                        message is a human readable message indicating details about the transition.
                        This may be an empty string.
                      type: string
                    observedGeneration:
                      description: >-
                        observedGeneration represents the .metadata.generation that the condition was
                        set based upon. For instance, if .metadata.generation is currently 12, but the
                        .status.conditions[x].observedGeneration is 9, the condition is out of date with
                        respect to the current state of the instance.
                      format: int64
                      type: integer
                    reason:
                      description: >-
                        reason contains a programmatic identifier indicating the reason for the
                        condition's last transition. Producers of specific condition types may define expected
                        values and meanings for this field, and whether the values are considered a
                        guaranteed API. The value should be a CamelCase string. This field may not be empty.
                      type: string
                    status:
                      description: status of the condition, one of True, False, Unknown.
                      type: string
                    type:
                      description: type of condition in CamelCase or in foo.example.com/CamelCase.
                      type: string
                  required:
                  - lastTransitionTime
                  - message
                  - reason
                  - status
                  - type
                  type: object
                type: array
                x-kubernetes-list-map-keys:
                - type
                x-kubernetes-list-type: map
              endpoint:
                description: The client URL inside the Kubernetes cluster.
                nullable: true
                type: string
              image:
                description: The image that the nodes run, or will run after their next restart.
                nullable: true
                type: string
              lastScrub:
                description: >-
                  The last scrub, which verifies the checksums of all replicas and compares their
                  contents.
                nullable: true
                properties:
                  faultyReplicas:
                    description: The number of replicas that were damaged, or differed from the others.
                    format: int32
                    type: integer
                  finished:
                    description: When it finished.
                    format: date-time
                    type: string
                  message:
                    description: What it checked, found and repaired.
                    type: string
                  number:
                    description: Counts from 1.
                    format: int64
                    type: integer
                  uncheckedReplicas:
                    description: The number of replicas that were unavailable.
                    format: int32
                    type: integer
                  unrepairedReplicas:
                    description: The number of those that it could not repair.
                    format: int32
                    type: integer
                required:
                - faultyReplicas
                - finished
                - message
                - number
                - uncheckedReplicas
                - unrepairedReplicas
                type: object
              lastWindow:
                description: The most recently closed maintenance window.
                nullable: true
                properties:
                  closed:
                    description: When the window closed.
                    format: date-time
                    type: string
                  done:
                    description: The operations started in this window.
                    items:
                      type: string
                    type: array
                  left:
                    description: The operations that were still pending when the window closed.
                    items:
                      type: string
                    type: array
                  opened:
                    description: When the window opened.
                    format: date-time
                    type: string
                required:
                - closed
                - opened
                type: object
              leader:
                description: The leader, in OneLeader mode.
                nullable: true
                type: string
              members:
                description: The cluster's members, as reported by the database.
                items:
                  description: A cluster member, as reported by the database.
                  properties:
                    lag:
                      default: 0
                      description: >-
                        The number of changes by which the node trails the leader, rounded down to 0,
                        1000, 10000 and so on. To avoid flapping, the value drops only once the lag is
                        below half of it.
                      format: int64
                      type: integer
                    name:
                      description: The node name, which is also the name of its pod.
                      type: string
                    role:
                      description: The node's role in replication.
                      enum:
                      - Leader
                      - Voter
                      - Replica
                      type: string
                    state:
                      description: The node's state.
                      enum:
                      - Active
                      - Leaving
                      - Silent
                      - Halted
                      type: string
                    version:
                      description: The PliantDB version of the node.
                      nullable: true
                      type: string
                    zone:
                      description: The zone of the node.
                      nullable: true
                      type: string
                  required:
                  - name
                  - role
                  - state
                  type: object
                type: array
                x-kubernetes-list-map-keys:
                - name
                x-kubernetes-list-type: map
              mode:
                description: The replication mode, and any mode switch or leader change in progress.
                nullable: true
                properties:
                  changes:
                    default: 0
                    description: >-
                      The number of mode changes so far. It ties a maintenance decision to the next
                      mode switch only. Leader changes do not count.
                    format: int64
                    type: integer
                  current:
                    description: The current mode. During a switch, this is the old mode.
                    enum:
                    - OneLeader
                    - Quorum
                    type: string
                  desired:
                    description: The mode in the spec, or its default.
                    enum:
                    - OneLeader
                    - Quorum
                    type: string
                  forced:
                    default: 0
                    description: >-
                      The number of forced failovers across all databases, by forced promotion or by
                      spec.failover. Each may have lost unreplicated writes.
                    format: int64
                    type: integer
                  phase:
                    description: The phase of a mode switch or leader change.
                    enum:
                    - Running
                    - Aborting
                    nullable: true
                    type: string
                  progress:
                    description: >-
                      The number of replication groups that have completed the switch, out of the
                      total, such as 2/3. There is one group per shard, plus the meta group.
                    nullable: true
                    type: string
                  provisional:
                    description: >-
                      True while the cluster is in OneLeader mode only because it has never had a
                      quorum. Its switch to Quorum mode needs no maintenance window.
                    type: boolean
                  switchId:
                    description: The ID of the current or most recent switch. Each attempt gets a new ID.
                    format: int64
                    nullable: true
                    type: integer
                required:
                - current
                - desired
                type: object
              nextWindow:
                description: The current or next maintenance window.
                nullable: true
                properties:
                  begun:
                    description: The operations started in this window so far.
                    items:
                      type: string
                    type: array
                  closes:
                    description: When the window closes. Absent if it stays open for more than eight days.
                    format: date-time
                    nullable: true
                    type: string
                  open:
                    default: false
                    description: Whether the window is open.
                    type: boolean
                  opens:
                    description: When the window opens or opened.
                    format: date-time
                    type: string
                  windows:
                    description: The names of the configured windows that were merged into this one.
                    items:
                      type: string
                    type: array
                required:
                - opens
                - windows
                type: object
              nodes:
                default: 0
                description: The number of nodes, ready or not.
                format: int32
                type: integer
              observedGeneration:
                description: >-
                  The generation of the spec that this status describes. If it is less than
                  metadata.generation, the operator has not reconciled the latest spec yet.
                format: int64
                nullable: true
                type: integer
              pendingOperations:
                description: >-
                  Operations that wait for a maintenance window or for approval. A rebalancing
                  plan is listed until it ends.
                items:
                  description: An operation that is waiting for a maintenance window or for approval.
                  properties:
                    bytes:
                      description: The bytes that a rebalancing plan copies.
                      format: int64
                      nullable: true
                      type: integer
                    cancelled:
                      description: Whether the operation is cancelled.
                      type: boolean
                    expectedSeconds:
                      description: The expected duration in seconds.
                      format: int64
                      type: integer
                    kind:
                      description: The kind of operation.
                      enum:
                      - Rebalance
                      - Split
                      - Merge
                      - LeaderTransfer
                      - ModeSwitch
                      - Upgrade
                      - CertificateRotation
                      - Migration
                      - GrowVolumes
                      - AddNodes
                      - RemoveNodes
                      type: string
                    message:
                      description: >-
                        The state of a rebalancing plan or a change of size, if nextWindow does not
                        explain it.
                      nullable: true
                      type: string
                    name:
                      description: The name to use in spec.maintenance.decisions.
                      type: string
                    nextWindow:
                      description: >-
                        When the operation may start. Absent if it is cancelled, if no window is long
                        enough, or for the reason in message.
                      format: date-time
                      nullable: true
                      type: string
                    reason:
                      description: What the operation changes, and why.
                      type: string
                  required:
                  - expectedSeconds
                  - kind
                  - name
                  - reason
                  type: object
                type: array
                x-kubernetes-list-map-keys:
                - name
                x-kubernetes-list-type: map
              promotion:
                description: The progress or result of spec.promotion.
                nullable: true
                properties:
                  message:
                    description: What the promotion is waiting for, or its result.
                    type: string
                  phase:
                    description: The phase of the promotion.
                    enum:
                    - Waiting
                    - Running
                    - Done
                    - Refused
                    type: string
                  request:
                    description: The value of spec.promotion.request that this status describes.
                    type: string
                required:
                - message
                - phase
                - request
                type: object
              readyNodes:
                default: 0
                description: The number of ready nodes.
                format: int32
                type: integer
              rebalance:
                description: The state of rebalancing, in Quorum mode.
                nullable: true
                properties:
                  blocked:
                    description: The first 20 of those shards.
                    items:
                      description: >-
                        A database with a shard that fits no node, is too large and cannot be split, or
                        cannot be repacked.
                      properties:
                        database:
                          description: The database.
                          type: string
                        message:
                          description: The cause and the fix.
                          type: string
                      required:
                      - database
                      - message
                      type: object
                    type: array
                  blockedCount:
                    default: 0
                    description: >-
                      The number of shards that fit no node, are too large and cannot be split, or
                      cannot be repacked.
                    format: int64
                    type: integer
                  limits:
                    description: The bandwidth and the number of concurrent moves that are in effect.
                    nullable: true
                    type: string
                  message:
                    description: Explains the state.
                    type: string
                  plan:
                    description: The name of the PliantRebalance of the current plan.
                    nullable: true
                    type: string
                  requiredMoveCount:
                    default: 0
                    description: "The number of moves that wait for neither a window nor approval: repair, scale-in and changes of the replication factor."
                    format: int64
                    type: integer
                  requiredMoves:
                    description: The first 20 of those moves, running ones first.
                    items:
                      description: One change to the replicas, the leader, the slots or the segments of a shard.
                      properties:
                        bytes:
                          description: The bytes to copy.
                          format: int64
                          type: integer
                        bytesMoved:
                          description: The bytes copied so far.
                          format: int64
                          type: integer
                        database:
                          description: The database.
                          type: string
                        from:
                          description: The node that gives up its replica or the leadership.
                          nullable: true
                          type: string
                        kind:
                          description: >-
                            MoveReplica, AddReplica, RemoveReplica, AddReadReplica, RemoveReadReplica,
                            TransferLeader, Split, Merge or Repack, which rewrites each replica on its node.
                          type: string
                        message:
                          description: Why a pending move cannot start, and the fix.
                          nullable: true
                          type: string
                        reason:
                          description: >-
                            Repair, Drain, ReplicationFactor, Placement, ByteBalance, LeaderBalance,
                            ShardSize, ShardLoad, ShardCount, SmallShards, ReadReplicas or FutureSplit. A Repack
                            has the reason of the split that it prepares, FutureSplit if that split is not
                            planned yet, and otherwise SmallShards.
                          type: string
                        slots:
                          description: >-
                            The shard's slots when the move starts, such as 4-7 or 3.25..3.5. Absent if it
                            is the whole database.
                          nullable: true
                          type: string
                        state:
                          description: Pending, Copying, Finishing, Done, Skipped or Failed.
                          type: string
                        to:
                          description: The node that receives it.
                          nullable: true
                          type: string
                      required:
                      - bytes
                      - bytesMoved
                      - database
                      - kind
                      - reason
                      - state
                      type: object
                    type: array
                  state:
                    description: >-
                      Unavailable (the nodes do not support rebalancing yet), Waiting, Planned,
                      Balanced or Blocked.
                    type: string
                  warnings:
                    description: >-
                      The first 20 warnings, such as a node that spreading over zones leaves with far
                      more than its share.
                    items:
                      type: string
                    type: array
                required:
                - message
                - state
                type: object
              repairs:
                description: The last 16 repairs of damaged data, oldest first.
                items:
                  description: A node has rebuilt its damaged replicas from other nodes.
                  properties:
                    message:
                      description: What it found and rebuilt, and when.
                      type: string
                    node:
                      description: The node that had the damage.
                      type: string
                    number:
                      description: Counts from 1.
                      format: int64
                      type: integer
                  required:
                  - message
                  - node
                  - number
                  type: object
                type: array
                x-kubernetes-list-map-keys:
                - number
                x-kubernetes-list-type: map
              restore:
                description: The progress or result of spec.bootstrap.
                nullable: true
                properties:
                  arguments:
                    description: >-
                      The arguments of pliant-node restore with which every attempt selects the same
                      data.
                    items:
                      type: string
                    type: array
                  backup:
                    description: The id of the restored backup. Absent for a restore from the archive.
                    nullable: true
                    type: string
                  finishedAt:
                    description: When the restore was completed or skipped.
                    format: date-time
                    nullable: true
                    type: string
                  phase:
                    description: Pending, Running, Failed, Completed or Skipped. The conditions report errors.
                    enum:
                    - Pending
                    - Running
                    - Failed
                    - Completed
                    - Skipped
                    type: string
                  progress:
                    description: How much data the running attempt has restored.
                    nullable: true
                    type: string
                  time:
                    description: The point in time of the restored data.
                    nullable: true
                    type: string
                required:
                - phase
                type: object
              roles:
                description: The servers and workers, while there are any.
                nullable: true
                properties:
                  current:
                    description: ServerWorker while the cluster's Service routes to the servers.
                    enum:
                    - AllInOne
                    - ServerWorker
                    type: string
                  readyServers:
                    description: The number of ready servers.
                    format: int32
                    type: integer
                  readyWorkers:
                    description: The number of ready workers.
                    format: int32
                    type: integer
                  servers:
                    description: The desired number of servers.
                    format: int32
                    type: integer
                  workers:
                    description: The desired number of workers, which follows the load.
                    format: int32
                    type: integer
                required:
                - current
                - readyServers
                - readyWorkers
                - servers
                - workers
                type: object
              selector:
                description: The label selector of the nodes' pods, for the scale subresource.
                nullable: true
                type: string
              volumeSize:
                description: >-
                  The size that every volume has reached, excluding node groups that set their
                  own size. spec.storage.size cannot be less than this.
                maxLength: 24
                nullable: true
                pattern: ^[0-9]{1,15}(\.[0-9]{1,3})?(m|k|M|G|T|P|E|Ki|Mi|Gi|Ti|Pi|Ei)?$
                type: string
            type: object
        required:
        - spec
        title: PliantCluster
        type: object
        x-kubernetes-validations:
        - message: >-
            metadata.name must consist of at most 40 lower-case letters, digits and
            hyphens, start with a letter and not end with a hyphen, because Service and pod names
            are derived from it
          rule: >-
            size(self.metadata.name) <= 40 &&
            self.metadata.name.matches('^[a-z]([-a-z0-9]*[a-z0-9])?$')
        - message: "spec.storage.size cannot be smaller than the current volume size (status.volumeSize): volumes cannot shrink"
          rule: "!has(self.status) || !has(self.status.volumeSize) || !quantity(self.spec.storage.size).isLessThan(quantity(self.status.volumeSize))"
        - message: "removing spec.autoscaling would remove the nodes that it added, outside any window: also set spec.nodes to status.capacity.nodes"
          rule: "has(self.spec.autoscaling) || !has(oldSelf.spec.autoscaling) || !has(self.status) || !has(self.status.capacity) || [self.spec.nodes, has(self.spec.nodeGroups) ? self.spec.nodeGroups.map(group, group.nodes).sum() : 1].max() >= self.status.capacity.nodes"
        - message: "without spec.storage.maxSize, new nodes would get volumes that are too small for the data: also set spec.storage.size, and each node group's storage.size, to status.capacity.volumeSize, or lower maxSize first if the volumes cannot expand"
          rule: >-
            has(self.spec.storage.maxSize) || !has(oldSelf.spec.storage.maxSize) ||
            !has(self.status) || !has(self.status.capacity) || !has(self.status.capacity.volumeSize)
            ||
            !quantity(self.spec.storage.size).isLessThan(quantity(self.status.capacity.volumeSize)) || has(self.spec.nodeGroups) && self.spec.nodeGroups.exists(group,
            has(group.storage) && has(group.storage.size) &&
            !quantity(group.storage.size).isLessThan(quantity(self.status.capacity.volumeSize)))
        - message: >-
            the cluster name and each node group name must have at most 51 characters
            together, because pod names are derived from them
          rule: "!has(self.spec.nodeGroups) || self.spec.nodeGroups.all(group, size(self.metadata.name) + size(group.name) <= 51)"
    served: true
    storage: true
    subresources:
      scale:
        labelSelectorPath: .status.selector
        specReplicasPath: .spec.nodes
        statusReplicasPath: .status.nodes
      status: {}
