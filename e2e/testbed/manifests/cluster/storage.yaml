# Volumes are directories on a node's disk, which pins their pods to that node. Sizes are not enforced, and expanding an
# `expandable` volume changes only its reported capacity. A `sized` volume has a file system of its own, of at least 300Mi.
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata:
  name: standard
  annotations: {storageclass.kubernetes.io/is-default-class: "true"}
provisioner: testbed.pliantdb.dev/local
volumeBindingMode: WaitForFirstConsumer
reclaimPolicy: Delete
---
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata:
  name: expandable
provisioner: testbed.pliantdb.dev/local
volumeBindingMode: WaitForFirstConsumer
reclaimPolicy: Delete
allowVolumeExpansion: true
---
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata:
  name: sized
provisioner: testbed.pliantdb.dev/local
parameters: {sized: "true"}
volumeBindingMode: WaitForFirstConsumer
reclaimPolicy: Delete
allowVolumeExpansion: true
