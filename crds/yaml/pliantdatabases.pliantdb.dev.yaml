# Generated from the Rust types by `cargo run -p pliant-crds`. Do not edit.
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: pliantdatabases.pliantdb.dev
spec:
  group: pliantdb.dev
  names:
    categories:
    - pliant
    kind: PliantDatabase
    plural: pliantdatabases
    shortNames:
    - pld
    singular: pliantdatabase
  scope: Namespaced
  versions:
  - additionalPrinterColumns:
    - description: The PliantCluster
      jsonPath: .spec.cluster
      name: Cluster
      type: string
    - description: The number of shards
      jsonPath: .status.shards
      name: Shards
      type: integer
    - description: The replication factor
      jsonPath: .status.replicationFactor
      name: Replicas
      type: integer
    - description: Whether the database exists and has this rule
      jsonPath: .status.conditions[?(@.type=="Ready")].status
      name: Ready
      type: string
    - description: The reason of the Ready condition
      jsonPath: .status.conditions[?(@.type=="Ready")].reason
      name: Status
      type: string
    - description: Whether the replicas are on eligible nodes
      jsonPath: .status.conditions[?(@.type=="Placed")].status
      name: Placed
      type: string
    - description: The reason of the SchemaReady condition
      jsonPath: .status.conditions[?(@.type=="SchemaReady")].reason
      name: Schema
      type: string
    - jsonPath: .metadata.creationTimestamp
      name: Age
      type: date
    name: v1alpha1
    schema:
      openAPIV3Schema:
        description: >-
          One database in a PliantCluster. The operator creates or adopts it, and sets
          its replication factor, placement rule and schema.
        properties:
          spec:
            description: The desired state of the database.
            properties:
              bootstrap:
                description: >-
                  Restores the database from a backup if it is missing, instead of creating it
                  empty. It never overwrites a database. Tenants cannot set it.
                nullable: true
                properties:
                  backup:
                    description: The backup or point in time to restore.
                    properties:
                      allowPlaintextKeys:
                        description: >-
                          Restores an unencrypted backup into an encrypted cluster although it indexes or
                          shards by fields that its schema does not list in plaintext. Their values are
                          then on the disk in plain text.
                        type: boolean
                      clusterId:
                        description: >-
                          The status.cluster of the original PliantCluster. Defaults to the database's
                          own cluster, if that has written to the source. Otherwise a source with several
                          unrelated clusters needs this field or id.
                        maxLength: 32
                        nullable: true
                        pattern: ^[0-9a-f]{32}$
                        type: string
                      database:
                        description: >-
                          The name of the database in the source. Defaults to the name of the new
                          database.
                        maxLength: 63
                        minLength: 1
                        nullable: true
                        pattern: ^[A-Za-z0-9][A-Za-z0-9._-]*$
                        type: string
                      id:
                        description: >-
                          The status.id of a PliantBackup. Without id and time, the latest recoverable
                          state in the source is restored.
                        maxLength: 64
                        nullable: true
                        pattern: ^[A-Za-z0-9][A-Za-z0-9._-]*$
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
              cluster:
                description: The PliantCluster. Immutable.
                maxLength: 40
                minLength: 1
                pattern: ^[a-z]([-a-z0-9]*[a-z0-9])?$
                type: string
              clusterNamespace:
                description: >-
                  The namespace of the PliantCluster, whose spec.tenants must select this
                  namespace. Defaults to this namespace. Immutable.
                maxLength: 63
                minLength: 1
                nullable: true
                pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?$
                type: string
              deletionPolicy:
                default: Retain
                description: What happens to the data when this resource is deleted.
                enum:
                - Retain
                - Delete
                type: string
              functions:
                description: >-
                  The WebAssembly functions that back endpoints. The FunctionsReady condition
                  reports errors. Removing an entry deletes its function.
                items:
                  description: A function that endpoints can name.
                  properties:
                    configMap:
                      description: >-
                        The ConfigMap in this namespace whose binaryData has the WebAssembly component,
                        of at most 1 MiB. That rules out JavaScript and Python. A change is deployed
                        within a minute.
                      maxLength: 253
                      minLength: 1
                      pattern: ^[a-z0-9]([-.a-z0-9]*[a-z0-9])?$
                      type: string
                    key:
                      description: The key in the ConfigMap. It can be omitted if there is only one.
                      maxLength: 253
                      minLength: 1
                      nullable: true
                      type: string
                    name:
                      description: The name that endpoints give as their function.
                      maxLength: 63
                      minLength: 1
                      pattern: ^[A-Za-z0-9][A-Za-z0-9._-]*$
                      type: string
                  required:
                  - configMap
                  - name
                  type: object
                maxItems: 100
                type: array
                x-kubernetes-list-map-keys:
                - name
                x-kubernetes-list-type: map
              maxShards:
                description: >-
                  The most shards that splits may make; 1 keeps the database whole. A database
                  that has more is merged in the next maintenance windows. Removing this field
                  removes the limit.
                format: int32
                maximum: 256.0
                minimum: 1.0
                nullable: true
                type: integer
              name:
                description: The name of the database. Defaults to metadata.name. Immutable.
                maxLength: 63
                minLength: 1
                nullable: true
                pattern: ^[A-Za-z0-9][A-Za-z0-9._-]*$
                type: string
              placement:
                description: >-
                  Which nodes get the replicas in Quorum mode. By default they spread over zones,
                  then over Kubernetes nodes.
                nullable: true
                properties:
                  filter:
                    description: >-
                      A CEL expression over node.name and node.labels, such as node.labels.region ==
                      'eu'. Only nodes for which it is true get a replica. The labels are zone, region,
                      machine (the Kubernetes node), group and those of the node group. Requires
                      Quorum mode.
                    maxLength: 1024
                    minLength: 1
                    nullable: true
                    type: string
                  prefer:
                    description: A CEL expression like filter. Nodes for which it is true are chosen first.
                    maxLength: 1024
                    minLength: 1
                    nullable: true
                    type: string
                  spreadBy:
                    description: The node label over whose values the replicas spread. Defaults to zone.
                    maxLength: 253
                    minLength: 1
                    nullable: true
                    type: string
                type: object
              readReplicas:
                description: "How many read replicas each shard gets in Quorum mode: Auto, or a number. A read replica is a copy that serves linearizable reads and does not vote. With Auto, the default, the cluster adds them when reads limit its capacity. They are added and removed in maintenance windows, but 0 removes them at once."
                nullable: true
                x-kubernetes-int-or-string: true
                x-kubernetes-validations:
                - message: readReplicas must be Auto or a number from 0 to 65535
                  rule: "type(self) == int ? self >= 0 && self <= 65535 : self == 'Auto'"
              replicationFactor:
                description: "The number of replicas in Quorum mode: 3, 5 or 7. Defaults to the cluster's replication factor."
                format: int32
                nullable: true
                type: integer
                x-kubernetes-validations:
                - message: replicationFactor must be 3, 5 or 7
                  rule: self in [3, 5, 7]
              schema:
                description: "The declared schema: version, collections, endpoints and migration, as in the file for `pliant-node schema apply`. The nodes validate it, and the SchemaReady condition reports errors. If omitted, the database keeps its schema."
                nullable: true
                type: object
                x-kubernetes-preserve-unknown-fields: true
              shards:
                description: >-
                  The initial and minimum number of shards. In OneLeader mode, a database has one
                  shard, and the minimum applies from the next switch to Quorum mode. If omitted,
                  a new database starts with one shard, and an existing one keeps its minimum.
                format: int32
                maximum: 256.0
                minimum: 1.0
                nullable: true
                type: integer
              slots:
                description: >-
                  The number of hash slots. It does not limit the shards, because they can divide
                  a slot. Defaults to 16, or to 64 for more than 16 shards. Immutable.
                format: int32
                maximum: 256.0
                minimum: 1.0
                nullable: true
                type: integer
            required:
            - cluster
            type: object
            x-kubernetes-validations:
            - message: "cluster is immutable: create another PliantDatabase"
              rule: self.cluster == oldSelf.cluster
            - message: "clusterNamespace is immutable: create another PliantDatabase"
              rule: >-
                has(self.clusterNamespace) == has(oldSelf.clusterNamespace) &&
                (!has(self.clusterNamespace) || self.clusterNamespace == oldSelf.clusterNamespace)
            - message: "name is immutable: create another PliantDatabase"
              rule: >-
                has(self.name) == has(oldSelf.name) && (!has(self.name) || self.name ==
                oldSelf.name)
            - message: "slots is immutable: create another PliantDatabase"
              rule: >-
                has(self.slots) == has(oldSelf.slots) && (!has(self.slots) || self.slots ==
                oldSelf.slots)
            - message: shards must not exceed maxShards
              rule: "!has(self.shards) || !has(self.maxShards) || self.shards <= self.maxShards"
          status:
            default:
              observedGeneration: -1
            description: The observed state of the database.
            nullable: true
            properties:
              clusterId:
                description: The status.cluster of the PliantCluster in which the database was last seen.
                nullable: true
                type: string
              conditions:
                description: >-
                  Ready, Placed and, with spec.schema, SchemaReady. docs/reference/conditions.md
                  lists their reasons.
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
              databaseName:
                description: >-
                  The name in the cluster, which applications use. A tenant's starts with its
                  namespace and two underscores.
                nullable: true
                type: string
              functions:
                description: The functions that this resource has deployed.
                items:
                  description: A function that this resource has deployed.
                  properties:
                    active:
                      description: The SHA-256 of the version that runs.
                      nullable: true
                      type: string
                    name:
                      description: The function's name.
                      type: string
                  required:
                  - name
                  type: object
                type: array
                x-kubernetes-list-map-keys:
                - name
                x-kubernetes-list-type: map
              maxShards:
                description: >-
                  The spec.maxShards that the operator has set. Without one, it keeps a limit
                  that was set through the admin API.
                format: int32
                nullable: true
                type: integer
              nodes:
                description: >-
                  How the spec's placement rule applies to each node, also if the rule was
                  refused.
                items:
                  description: How a placement rule applies to one node.
                  properties:
                    domain:
                      description: The node's value of the spreadBy label.
                      nullable: true
                      type: string
                    excluded:
                      description: Why the node gets no replica. Absent if it is eligible.
                      nullable: true
                      type: string
                    hasReplica:
                      default: false
                      description: Whether the node has a voting replica of any shard.
                      type: boolean
                    name:
                      description: The node name.
                      type: string
                    preferred:
                      default: false
                      description: Whether prefer is true for the node.
                      type: boolean
                  required:
                  - name
                  type: object
                type: array
              observedGeneration:
                description: The generation of the spec that this status describes.
                format: int64
                nullable: true
                type: integer
              readReplicas:
                description: >-
                  The spec.readReplicas that the operator has set. Without one, it keeps a number
                  that was set through the admin API.
                nullable: true
                x-kubernetes-int-or-string: true
              replicationFactor:
                description: The effective replication factor.
                format: int32
                nullable: true
                type: integer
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
              schema:
                description: The schema that the database serves. Present only with spec.schema.
                nullable: true
                properties:
                  indexes:
                    description: The declared indexes.
                    items:
                      description: The build progress of an index.
                      properties:
                        collection:
                          description: The indexed collection.
                          type: string
                        name:
                          description: The kind and the fields of the index.
                          type: string
                        percent:
                          description: The estimated progress, from 0 to 100.
                          format: int32
                          type: integer
                        state:
                          description: Building, Ready or Failed.
                          type: string
                      required:
                      - collection
                      - name
                      - percent
                      - state
                      type: object
                    type: array
                  invalidDocuments:
                    description: The collections with stored documents that do not fit the newest version.
                    items:
                      description: >-
                        The stored documents of a collection that do not fit the schema. They stay
                        readable.
                      properties:
                        collection:
                          description: The collection.
                          type: string
                        complete:
                          description: If false, count is a lower bound.
                          type: boolean
                        count:
                          description: The number of documents.
                          format: int64
                          type: integer
                      required:
                      - collection
                      - complete
                      - count
                      type: object
                    type: array
                  nextVersion:
                    description: The version of the open migration, which is also served.
                    format: int64
                    nullable: true
                    type: integer
                  state:
                    description: Undeclared, Failed, Building, Migrating, Converting or Ready.
                    type: string
                  version:
                    description: The version served to clients that request none.
                    format: int64
                    nullable: true
                    type: integer
                required:
                - state
                type: object
              schemaHistory:
                description: >-
                  The last 100 versions that spec.schema has had, ending with the current one.
                  The operator uses them to detect that a database lacks a migration, as after a
                  restore.
                items:
                  description: A version that spec.schema has had.
                  properties:
                    hasMigration:
                      description: Whether it has migration steps.
                      type: boolean
                    previous:
                      description: >-
                        The version that it replaced. Absent if the operator did not observe that
                        change.
                      format: int64
                      nullable: true
                      type: integer
                    served:
                      description: Whether it has been the default version of the database.
                      type: boolean
                    version:
                      description: Its number.
                      format: int64
                      type: integer
                  required:
                  - hasMigration
                  - served
                  - version
                  type: object
                type: array
              shards:
                description: The number of shards that the database has.
                format: int32
                nullable: true
                type: integer
            type: object
        required:
        - spec
        title: PliantDatabase
        type: object
        x-kubernetes-validations:
        - message: "a database name has at most 63 characters: shorten metadata.name or set spec.name"
          rule: has(self.spec.name) || size(self.metadata.name) <= 63
    served: true
    storage: true
    subresources:
      status: {}
