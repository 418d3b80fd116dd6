# Generated from the Rust types by `cargo run -p pliant-crds`. Do not edit.
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: pliantbackupschedules.pliantdb.dev
spec:
  group: pliantdb.dev
  names:
    categories:
    - pliant
    kind: PliantBackupSchedule
    plural: pliantbackupschedules
    shortNames:
    - plbs
    singular: pliantbackupschedule
  scope: Namespaced
  versions:
  - additionalPrinterColumns:
    - description: The PliantCluster
      jsonPath: .spec.cluster
      name: Cluster
      type: string
    - description: The cron schedule
      jsonPath: .spec.schedule
      name: Schedule
      type: string
    - description: The reason of the Ready condition
      jsonPath: .status.conditions[?(@.type=="Ready")].reason
      name: Status
      type: string
    - description: Whether a backup has failed or is overdue
      jsonPath: .status.conditions[?(@.type=="BackupMissed")].status
      name: Missed
      type: string
    - description: The age of the newest completed backup
      jsonPath: .status.lastSuccess.finishedAt
      name: Last success
      type: date
    - description: Its size
      jsonPath: .status.lastSuccess.size
      name: Size
      type: string
    - description: How long it took
      jsonPath: .status.lastSuccess.duration
      name: Duration
      type: string
    - description: The earliest recoverable time
      jsonPath: .status.recoverable.from
      name: Recoverable from
      priority: 1
      type: string
    - description: The latest recoverable time
      jsonPath: .status.recoverable.until
      name: Recoverable until
      priority: 1
      type: string
    - jsonPath: .metadata.creationTimestamp
      name: Age
      type: date
    name: v1alpha1
    schema:
      openAPIV3Schema:
        description: >-
          Creates PliantBackups on a schedule, and deletes the expired ones. Deleting
          this resource keeps its backups.
        properties:
          spec:
            description: When and where to back up.
            properties:
              cluster:
                description: The PliantCluster, in the same namespace. Immutable.
                maxLength: 40
                minLength: 1
                pattern: ^[a-z]([-a-z0-9]*[a-z0-9])?$
                type: string
              continuous:
                description: >-
                  Archives every write to the destination, for point-in-time recovery. Only one
                  schedule of a cluster can do so.
                nullable: true
                properties:
                  enabled:
                    description: Whether writes are archived. Disabling it keeps the stored archive.
                    type: boolean
                  interval:
                    default: 10s
                    description: >-
                      How often new writes are uploaded, from 1s to 5m. A disaster loses about this
                      much.
                    maxLength: 18
                    minLength: 2
                    pattern: ^([1-9][0-9]{0,3}d)?([0-9]{1,5}h)?([0-9]{1,5}m)?([0-9]{1,5}s)?$
                    type: string
                    x-kubernetes-validations:
                    - message: interval must be between 1s and 5m
                      rule: "(duration(self.replace('d', 'h')).getSeconds() + (self.contains('d') ? 82800 * int(self.find('^[0-9]+')) : 0)) >= 1 && (duration(self.replace('d', 'h')).getSeconds() + (self.contains('d') ? 82800 * int(self.find('^[0-9]+')) : 0)) <= 300"
                  maxBacklog:
                    description: >-
                      The size of unarchived writes that the nodes keep for each database. Beyond it,
                      the archive gets a gap. Defaults to 1Gi.
                    maxLength: 24
                    nullable: true
                    pattern: ^[0-9]{1,15}(\.[0-9]{1,3})?(m|k|M|G|T|P|E|Ki|Mi|Gi|Ti|Pi|Ei)?$
                    type: string
                required:
                - enabled
                type: object
              deadline:
                default: 1h
                description: >-
                  The BackupMissed condition becomes true if no backup has completed this long
                  after a scheduled time.
                maxLength: 18
                minLength: 2
                pattern: ^([1-9][0-9]{0,3}d)?([0-9]{1,5}h)?([0-9]{1,5}m)?([0-9]{1,5}s)?$
                type: string
              destination:
                description: Where the backups are stored.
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
              retention:
                description: Which of this schedule's backups are deleted. By default, none.
                nullable: true
                properties:
                  count:
                    description: The number of completed backups to keep.
                    format: int32
                    maximum: 1000.0
                    minimum: 1.0
                    nullable: true
                    type: integer
                  maxAge:
                    description: How long to keep a backup, such as 30d.
                    maxLength: 18
                    minLength: 2
                    nullable: true
                    pattern: ^([1-9][0-9]{0,3}d)?([0-9]{1,5}h)?([0-9]{1,5}m)?([0-9]{1,5}s)?$
                    type: string
                  recoveryWindow:
                    description: >-
                      How far back a restore must reach, such as 30d. The backups in that time and
                      the last one before it are kept. Without count and maxAge, older ones are deleted.
                      Each deletion also frees the archive before that backup, even if older backups
                      remain.
                    maxLength: 18
                    minLength: 2
                    nullable: true
                    pattern: ^([1-9][0-9]{0,3}d)?([0-9]{1,5}h)?([0-9]{1,5}m)?([0-9]{1,5}s)?$
                    type: string
                type: object
                x-kubernetes-validations:
                - message: set recoveryWindow, count or maxAge
                  rule: has(self.count) || has(self.maxAge) || has(self.recoveryWindow)
              schedule:
                description: >-
                  Five cron fields (minute, hour, day of the month, month, day of the week), such
                  as "0 2 * * *", or a macro such as @daily.
                maxLength: 256
                minLength: 1
                type: string
                x-kubernetes-validations:
                - message: >-
                    schedule must have five fields (minute, hour, day of the month, month, day of
                    the week), such as "0 2 * * *"
                  rule: self.matches('^ *(@[A-Za-z]+|[^ ]+( +[^ ]+){4}) *$')
              suspend:
                default: false
                description: If true, no backup is created or deleted. Continuous archiving is unaffected.
                type: boolean
              timeZone:
                default: UTC
                description: The IANA time zone of the schedule, such as Europe/Berlin.
                maxLength: 64
                minLength: 1
                type: string
              timeout:
                default: 12h
                description: A backup fails if it has not completed after this long.
                maxLength: 18
                minLength: 2
                pattern: ^([1-9][0-9]{0,3}d)?([0-9]{1,5}h)?([0-9]{1,5}m)?([0-9]{1,5}s)?$
                type: string
              verify:
                description: >-
                  If true, each backup is read back and its checksums are verified. A damaged
                  backup fails, and expires no other.
                type: boolean
              verifySchedule:
                description: >-
                  When a Job tests a restore of the cluster's latest state, in the notation of
                  schedule. It decrypts and decodes all that the restore needs from the backups and
                  the archive, and stores nothing.
                maxLength: 256
                minLength: 1
                nullable: true
                type: string
            required:
            - cluster
            - destination
            - schedule
            type: object
            x-kubernetes-validations:
            - message: "cluster is immutable: create another PliantBackupSchedule"
              rule: self.cluster == oldSelf.cluster
          status:
            default:
              observedGeneration: -1
            description: The observed state of the schedule.
            nullable: true
            properties:
              activeSince:
                description: >-
                  When the schedule was last changed or resumed. Earlier times do not count as
                  missed.
                format: date-time
                nullable: true
                type: string
              archiveLagSeconds:
                description: How many seconds the archive is behind the cluster.
                format: int64
                nullable: true
                type: integer
              conditions:
                description: >-
                  Ready, BackupMissed, ForeignBackups, RetentionFailed with spec.retention, and
                  Archiving with spec.continuous. docs/reference/conditions.md lists their reasons.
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
              lastGap:
                description: The latest break in the archive.
                nullable: true
                properties:
                  at:
                    description: The last archived time before it.
                    format: date-time
                    type: string
                  database:
                    description: The name of the database.
                    type: string
                  reason:
                    description: The cause.
                    type: string
                required:
                - at
                - database
                - reason
                type: object
              lastScheduleTime:
                description: The latest scheduled time for which a backup was created.
                format: date-time
                nullable: true
                type: string
              lastSuccess:
                description: The status of the newest completed backup.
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
              lastVerification:
                description: The result of the last test of spec.verifySchedule.
                nullable: true
                properties:
                  finishedAt:
                    description: When it ended.
                    format: date-time
                    type: string
                  message:
                    description: The tested state, or the error.
                    type: string
                  succeeded:
                    description: Whether the data can be restored.
                    type: boolean
                required:
                - finishedAt
                - message
                - succeeded
                type: object
              nextScheduleTime:
                description: The next scheduled time.
                format: date-time
                nullable: true
                type: string
              observedGeneration:
                description: The generation of the spec that this status describes.
                format: int64
                nullable: true
                type: integer
              recoverable:
                description: >-
                  The newest unbroken range of times to which the whole cluster can be restored,
                  as the archiver last reported it.
                nullable: true
                properties:
                  from:
                    description: The earliest time.
                    format: date-time
                    type: string
                  until:
                    description: The latest time.
                    format: date-time
                    type: string
                required:
                - from
                - until
                type: object
            type: object
        required:
        - spec
        title: PliantBackupSchedule
        type: object
        x-kubernetes-validations:
        - message: >-
            metadata.name must have at most 43 characters, because the names of backups and
            Jobs are derived from it
          rule: size(self.metadata.name) <= 43
    served: true
    storage: true
    subresources:
      status: {}
