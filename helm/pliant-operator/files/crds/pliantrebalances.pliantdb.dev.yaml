# Generated from the Rust types by `cargo run -p pliant-crds`. Do not edit.
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: pliantrebalances.pliantdb.dev
spec:
  group: pliantdb.dev
  names:
    categories:
    - pliant
    kind: PliantRebalance
    plural: pliantrebalances
    shortNames:
    - plr
    singular: pliantrebalance
  scope: Namespaced
  versions:
  - additionalPrinterColumns:
    - description: The PliantCluster
      jsonPath: .spec.cluster
      name: Cluster
      type: string
    - description: The phase of the plan
      jsonPath: .status.phase
      name: Phase
      type: string
    - description: The number of moves
      jsonPath: .status.movesTotal
      name: Moves
      type: integer
    - description: The bytes copied and the total
      jsonPath: .status.progress
      name: Progress
      type: string
    - description: The expected capacity after the plan, as a multiple of that before
      jsonPath: .status.capacity.expectedGain
      name: Gain
      priority: 1
      type: string
    - description: When the plan may run
      jsonPath: .status.notBefore
      name: Window
      type: string
    - description: Why the plan was made
      jsonPath: .status.reason
      name: Reason
      priority: 1
      type: string
    - jsonPath: .metadata.creationTimestamp
      name: Age
      type: date
    name: v1alpha1
    schema:
      openAPIV3Schema:
        description: >-
          One rebalancing plan of a PliantCluster and its progress. The operator writes
          it; editing it has no effect. Use kubectl pliant approve, defer and cancel.
        properties:
          spec:
            description: Identifies the plan.
            properties:
              cluster:
                description: The PliantCluster, in the same namespace.
                type: string
              plan:
                description: The plan's id, which increases with each plan of the cluster.
                format: int64
                type: integer
            required:
            - cluster
            - plan
            type: object
          status:
            description: The plan and its progress.
            nullable: true
            properties:
              bytesMoved:
                default: 0
                description: The bytes copied so far. It decreases when a transfer is rolled back.
                format: int64
                type: integer
              bytesPerSecond:
                default: 0
                description: The current transfer rate.
                format: int64
                type: integer
              bytesTotal:
                default: 0
                description: The bytes that all moves copy or repack, before compression.
                format: int64
                type: integer
              capacity:
                description: >-
                  What the plan does to the capacity. Absent if the cluster has had no load in
                  the last week.
                nullable: true
                properties:
                  expectedGain:
                    description: >-
                      The load that the cluster can serve after the plan, divided by the load that
                      its nodes with data can serve before, such as "2.6".
                    type: string
                  limitedBy:
                    description: "Reads or Writes: the requests that take most of that node's time after the plan."
                    type: string
                required:
                - expectedGain
                - limitedBy
                type: object
              closes:
                description: The end of that period. Unfinished transfers resume in the next.
                format: date-time
                nullable: true
                type: string
              expectedSeconds:
                default: 0
                description: The expected running time of the whole plan.
                format: int64
                type: integer
              message:
                description: Why the plan is in its phase.
                nullable: true
                type: string
              moves:
                description: "The moves, in order. A plan with more than 100 lists 100: running ones first, then failed and pending ones."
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
              movesDone:
                default: 0
                description: The number of finished moves.
                format: int64
                type: integer
              movesTotal:
                default: 0
                description: The number of moves.
                format: int64
                type: integer
              nodes:
                description: The bytes on each node.
                items:
                  description: The bytes on one node.
                  properties:
                    bytes:
                      description: After the moves so far.
                      format: int64
                      type: integer
                    bytesAfter:
                      description: After the last move.
                      format: int64
                      type: integer
                    bytesBefore:
                      description: Before the first move.
                      format: int64
                      type: integer
                    name:
                      description: The node.
                      type: string
                  required:
                  - bytes
                  - bytesAfter
                  - bytesBefore
                  - name
                  type: object
                type: array
              notBefore:
                description: The start of the current or next period in which the plan may run.
                format: date-time
                nullable: true
                type: string
              phase:
                default: Proposed
                description: The phase of the plan.
                enum:
                - Proposed
                - Scheduled
                - Running
                - Paused
                - Completed
                - Cancelled
                - Superseded
                - Failed
                type: string
              progress:
                default: ""
                description: bytesMoved and bytesTotal with units.
                type: string
              reason:
                default: ""
                description: Why the plan was made.
                type: string
              remainingSeconds:
                default: 0
                description: The expected running time of the unfinished moves.
                format: int64
                type: integer
              started:
                description: When the first move started.
                format: date-time
                nullable: true
                type: string
              warnings:
                description: >-
                  For each database that the plan splits for the first time, the endpoints that
                  will call every shard. Also the nodes that spreading over zones leaves with far
                  more than their share.
                items:
                  type: string
                type: array
              windowsNeeded:
                description: >-
                  The number of maintenance windows that the unfinished moves are expected to
                  need, including an open one.
                format: int64
                nullable: true
                type: integer
            type: object
        required:
        - spec
        title: PliantRebalance
        type: object
    served: true
    storage: true
    subresources:
      status: {}
