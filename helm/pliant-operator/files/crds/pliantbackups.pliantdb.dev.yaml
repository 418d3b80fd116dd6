# Generated from the Rust types by `cargo run -p pliant-crds`. Do not edit.
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: pliantbackups.pliantdb.dev
spec:
  group: pliantdb.dev
  names:
    categories:
    - pliant
    kind: PliantBackup
    plural: pliantbackups
    shortNames:
    - plb
    singular: pliantbackup
  scope: Namespaced
  versions:
  - additionalPrinterColumns:
    - description: The PliantCluster
      jsonPath: .spec.cluster
      name: Cluster
      type: string
    - description: Pending, Running, Completed or Failed
      jsonPath: .status.phase
      name: Phase
      type: string
    - description: The size of the backup
      jsonPath: .status.size
      name: Size
      type: string
    - description: How long it took
      jsonPath: .status.duration
      name: Duration
      type: string
    - description: The name of the backup in its destination
      jsonPath: .status.id
      name: ID
      type: string
    - description: Why it waits or has failed
      jsonPath: .status.message
      name: Message
      priority: 1
      type: string
    - jsonPath: .metadata.creationTimestamp
      name: Age
      type: date
    name: v1alpha1
    schema:
      openAPIV3Schema:
        description: >-
          One backup of a PliantCluster. Deleting this resource cancels a running backup,
          and never deletes a stored one.
        properties:
          spec:
            description: The backup to take. Immutable.
            properties:
              cluster:
                description: The PliantCluster, in the same namespace.
                maxLength: 40
                minLength: 1
                pattern: ^[a-z]([-a-z0-9]*[a-z0-9])?$
                type: string
              destination:
                description: Where the backup is stored. Backups in one destination share unchanged files.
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
              timeout:
                default: 12h
                description: The backup fails if it has not completed this long after its creation.
                maxLength: 18
                minLength: 2
                pattern: ^([1-9][0-9]{0,3}d)?([0-9]{1,5}h)?([0-9]{1,5}m)?([0-9]{1,5}s)?$
                type: string
              verify:
                description: >-
                  If true, the backup completes only after all its objects have been read back
                  and their checksums verified.
                type: boolean
            required:
            - cluster
            - destination
            type: object
            x-kubernetes-validations:
            - message: "spec is immutable: create another PliantBackup"
              rule: self == oldSelf
          status:
            description: The observed state of the backup.
            nullable: true
            properties:
              bytes:
                description: The size of the backup in bytes.
                format: int64
                nullable: true
                type: integer
              clusterId:
                description: >-
                  The status.cluster of the PliantCluster when it was backed up. Retention covers
                  only the current id.
                nullable: true
                type: string
              duration:
                description: The time between startedAt and finishedAt.
                nullable: true
                type: string
              finishedAt:
                description: When it completed or failed.
                format: date-time
                nullable: true
                type: string
              id:
                description: >-
                  The name of the backup in its destination, for spec.bootstrap.backup.id of a
                  PliantCluster.
                nullable: true
                type: string
              message:
                description: Why the backup waits or has failed.
                nullable: true
                type: string
              phase:
                description: Pending, Running, Completed or Failed.
                enum:
                - Pending
                - Running
                - Completed
                - Failed
                type: string
              size:
                description: The same size with a unit.
                nullable: true
                type: string
              startedAt:
                description: >-
                  When its Job was created. The backup has every write that was acknowledged
                  before.
                format: date-time
                nullable: true
                type: string
              uploadedBytes:
                description: The bytes that the last attempt uploaded, because the destination lacked them.
                format: int64
                nullable: true
                type: integer
              verified:
                description: Whether the stored backup has passed the check of spec.verify.
                type: boolean
            required:
            - phase
            type: object
        required:
        - spec
        title: PliantBackup
        type: object
        x-kubernetes-validations:
        - message: >-
            metadata.name must have at most 56 characters, because the name of a Job is
            derived from it
          rule: size(self.metadata.name) <= 56
    served: true
    storage: true
    subresources:
      status: {}
