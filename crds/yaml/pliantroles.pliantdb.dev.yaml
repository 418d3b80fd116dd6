# Generated from the Rust types by `cargo run -p pliant-crds`. Do not edit.
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: pliantroles.pliantdb.dev
spec:
  group: pliantdb.dev
  names:
    categories:
    - pliant
    kind: PliantRole
    plural: pliantroles
    singular: pliantrole
  scope: Namespaced
  versions:
  - additionalPrinterColumns:
    - description: The PliantCluster
      jsonPath: .spec.cluster
      name: Cluster
      type: string
    - description: Whether the role has these permissions
      jsonPath: .status.conditions[?(@.type=="Ready")].status
      name: Ready
      type: string
    - description: The reason of the Ready condition
      jsonPath: .status.conditions[?(@.type=="Ready")].reason
      name: Status
      type: string
    - jsonPath: .metadata.creationTimestamp
      name: Age
      type: date
    name: v1alpha1
    schema:
      openAPIV3Schema:
        description: A set of permissions in a PliantCluster, for its users, API keys and JWTs.
        properties:
          spec:
            description: The desired state of the role.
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
                  What deleting this resource does. Delete removes the role, once no user or API
                  key has it. Retain keeps it.
                enum:
                - Retain
                - Delete
                type: string
              name:
                description: >-
                  The name of the role. Defaults to metadata.name. An existing role is adopted.
                  Immutable.
                maxLength: 63
                minLength: 1
                nullable: true
                pattern: ^[A-Za-z0-9][A-Za-z0-9._-]*$
                type: string
              permissions:
                description: >-
                  Permissions in the form ACTIONS on RESOURCE, such as "read,write on collection
                  shop/orders". A tenant names the databases of its namespace, without their prefix.
                items:
                  maxLength: 1024
                  minLength: 1
                  type: string
                maxItems: 1000
                type: array
            required:
            - cluster
            - deletionPolicy
            - permissions
            type: object
            x-kubernetes-validations:
            - message: "cluster is immutable: create another PliantRole"
              rule: self.cluster == oldSelf.cluster
            - message: "clusterNamespace is immutable: create another PliantRole"
              rule: >-
                has(self.clusterNamespace) == has(oldSelf.clusterNamespace) &&
                (!has(self.clusterNamespace) || self.clusterNamespace == oldSelf.clusterNamespace)
            - message: "name is immutable: create another PliantRole"
              rule: >-
                has(self.name) == has(oldSelf.name) && (!has(self.name) || self.name ==
                oldSelf.name)
          status:
            default:
              observedGeneration: -1
            description: The observed state of the role.
            nullable: true
            properties:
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
              observedGeneration:
                description: The generation of the spec that this status describes.
                format: int64
                nullable: true
                type: integer
              roleName:
                description: >-
                  The name in the cluster, which schemas use. A tenant's starts with its
                  namespace and two underscores.
                nullable: true
                type: string
            type: object
        required:
        - spec
        title: PliantRole
        type: object
        x-kubernetes-validations:
        - message: metadata.name must have at most 63 characters
          rule: size(self.metadata.name) <= 63
        - message: "the built-in roles administrator, writer and reader cannot be changed: choose another name"
          rule: "!((has(self.spec.name) ? self.spec.name : self.metadata.name) in ['administrator', 'writer', 'reader'])"
    served: true
    storage: true
    subresources:
      status: {}
