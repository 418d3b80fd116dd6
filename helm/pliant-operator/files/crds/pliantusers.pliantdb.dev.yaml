# Generated from the Rust types by `cargo run -p pliant-crds`. Do not edit.
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: pliantusers.pliantdb.dev
spec:
  group: pliantdb.dev
  names:
    categories:
    - pliant
    kind: PliantUser
    plural: pliantusers
    shortNames:
    - plu
    singular: pliantuser
  scope: Namespaced
  versions:
  - additionalPrinterColumns:
    - description: The PliantCluster
      jsonPath: .spec.cluster
      name: Cluster
      type: string
    - description: Whether the user and its Secret exist
      jsonPath: .status.conditions[?(@.type=="Ready")].status
      name: Ready
      type: string
    - description: The reason of the Ready condition
      jsonPath: .status.conditions[?(@.type=="Ready")].reason
      name: Status
      type: string
    - description: The Secret with the credentials
      jsonPath: .status.secretName
      name: Secret
      type: string
    - description: The age of the current API key
      jsonPath: .status.keyIssuedAt
      name: Key age
      type: date
    - jsonPath: .metadata.creationTimestamp
      name: Age
      type: date
    name: v1alpha1
    schema:
      openAPIV3Schema:
        description: >-
          A user of a PliantCluster. The operator writes its URLs, API key and CA to a
          Secret that an application can mount.
        properties:
          spec:
            description: The desired state of the user.
            properties:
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
                description: >-
                  What deleting this resource does. Delete removes the user, its API keys and the
                  Secret. Retain keeps all of them.
                enum:
                - Retain
                - Delete
                type: string
              name:
                description: >-
                  The name of the user. Defaults to metadata.name. An existing user is adopted.
                  Immutable.
                maxLength: 63
                minLength: 1
                nullable: true
                pattern: ^[A-Za-z0-9][A-Za-z0-9._-]*$
                type: string
              roles:
                description: "The user's roles: administrator, writer, reader, or the names of other roles in the cluster. A tenant names the roles of its namespace, and its writer and reader reach only its own databases."
                items:
                  maxLength: 63
                  minLength: 1
                  pattern: ^[A-Za-z0-9][A-Za-z0-9._-]*$
                  type: string
                maxItems: 100
                type: array
                x-kubernetes-list-type: set
              rotation:
                default:
                  gracePeriod: 10m
                  revision: 0
                description: When the API key is replaced. By default, never.
                properties:
                  gracePeriod:
                    default: 10m
                    description: >-
                      How long the previous key stays valid, so that applications can reread the
                      Secret. 0s revokes it at once.
                    maxLength: 18
                    minLength: 2
                    pattern: ^([1-9][0-9]{0,3}d)?([0-9]{1,5}h)?([0-9]{1,5}m)?([0-9]{1,5}s)?$
                    type: string
                  interval:
                    description: >-
                      The age at which the key is replaced, such as 30d. It must be at least 2m
                      longer than gracePeriod.
                    maxLength: 18
                    minLength: 2
                    nullable: true
                    pattern: ^([1-9][0-9]{0,3}d)?([0-9]{1,5}h)?([0-9]{1,5}m)?([0-9]{1,5}s)?$
                    type: string
                  revision:
                    default: 0
                    description: Change this number to replace the key now.
                    format: int64
                    type: integer
                type: object
              secretName:
                description: >-
                  The Secret to write. Defaults to metadata.name followed by -credentials.
                  Immutable.
                maxLength: 253
                minLength: 1
                nullable: true
                pattern: ^[a-z0-9]([-a-z0-9.]*[a-z0-9])?$
                type: string
              secretTemplate:
                description: Additions to the Secret.
                nullable: true
                properties:
                  annotations:
                    additionalProperties:
                      type: string
                    description: Its annotations. The prefix pliantdb.dev/ is reserved.
                    maxProperties: 32
                    type: object
                    x-kubernetes-validations:
                    - message: >-
                        a key must be a name of up to 63 letters, digits and -_. with an optional
                        prefix, such as example.com/team
                      rule: >-
                        self.all(key, size(key) <= 253 &&
                        key.matches('^([a-z0-9]([-a-z0-9]*[a-z0-9])?([.][a-z0-9]([-a-z0-9]*[a-z0-9])?)*/)?[A-Za-z0-9]([-A-Za-z0-9_.]{0,61}[A-Za-z0-9])?$'))
                    - message: annotations that start with pliantdb.dev/ are reserved for the operator
                      rule: self.all(key, !key.startsWith('pliantdb.dev/'))
                  data:
                    additionalProperties:
                      maxLength: 4096
                      type: string
                    description: >-
                      Further keys. In their values, $(KEY) stands for a standard key of the Secret,
                      as in "$(url)/v1/$(database-prefix)orders".
                    maxProperties: 32
                    type: object
                    x-kubernetes-validations:
                    - message: a key must have only letters, digits and -_.
                      rule: self.all(key, key.matches('^[.]?[-_A-Za-z0-9][-._A-Za-z0-9]{0,200}$'))
                  labels:
                    additionalProperties:
                      maxLength: 63
                      pattern: ^([A-Za-z0-9]([-A-Za-z0-9_.]*[A-Za-z0-9])?)?$
                      type: string
                    description: Its labels.
                    maxProperties: 32
                    type: object
                    x-kubernetes-validations:
                    - message: >-
                        a key must be a name of up to 63 letters, digits and -_. with an optional
                        prefix, such as example.com/team
                      rule: >-
                        self.all(key, size(key) <= 253 &&
                        key.matches('^([a-z0-9]([-a-z0-9]*[a-z0-9])?([.][a-z0-9]([-a-z0-9]*[a-z0-9])?)*/)?[A-Za-z0-9]([-A-Za-z0-9_.]{0,61}[A-Za-z0-9])?$'))
                type: object
            required:
            - cluster
            - deletionPolicy
            - roles
            type: object
            x-kubernetes-validations:
            - message: "cluster is immutable: create another PliantUser"
              rule: self.cluster == oldSelf.cluster
            - message: "clusterNamespace is immutable: create another PliantUser"
              rule: >-
                has(self.clusterNamespace) == has(oldSelf.clusterNamespace) &&
                (!has(self.clusterNamespace) || self.clusterNamespace == oldSelf.clusterNamespace)
            - message: "name is immutable: create another PliantUser"
              rule: >-
                has(self.name) == has(oldSelf.name) && (!has(self.name) || self.name ==
                oldSelf.name)
            - message: "secretName is immutable: create another PliantUser"
              rule: >-
                has(self.secretName) == has(oldSelf.secretName) && (!has(self.secretName) ||
                self.secretName == oldSelf.secretName)
          status:
            default:
              observedGeneration: -1
            description: The observed state of the user.
            nullable: true
            properties:
              apiKeys:
                description: >-
                  The names of the current API key and of those in their grace period. The
                  operator revokes its other keys.
                items:
                  type: string
                nullable: true
                type: array
              conditions:
                description: Ready. docs/reference/conditions.md lists its reasons.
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
              keyIssuedAt:
                description: When the key in the Secret was issued.
                format: date-time
                nullable: true
                type: string
              observedGeneration:
                description: The generation of the spec that this status describes.
                format: int64
                nullable: true
                type: integer
              secretName:
                description: The Secret with the credentials.
                nullable: true
                type: string
            type: object
        required:
        - spec
        title: PliantUser
        type: object
        x-kubernetes-validations:
        - message: metadata.name must have at most 63 characters
          rule: size(self.metadata.name) <= 63
    served: true
    storage: true
    subresources:
      status: {}
