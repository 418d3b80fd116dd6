// Command volume-provisioner creates, expands and deletes the testbed's local volumes.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"time"

	core "k8s.io/api/core/v1"
	storage "k8s.io/api/storage/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	meta "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/client-go/informers"
	"k8s.io/client-go/kubernetes"
	corelisters "k8s.io/client-go/listers/core/v1"
	storagelisters "k8s.io/client-go/listers/storage/v1"
	"k8s.io/client-go/tools/cache"
	"k8s.io/client-go/tools/clientcmd"
	"k8s.io/klog/v2"
)

// The provisioner creates `local` volumes: directories on the disk of the node that the scheduler selected. Unlike
// hostPath volumes, these honour fsGroup, so pods need not run as root. The nodes' disks are directories on the host,
// so one process in the control plane serves all nodes. A class with the parameter `sized` gets devices instead.

const (
	provisionerName = "testbed.pliantdb.dev/local"
	selectedNode    = "volume.kubernetes.io/selected-node"
	provisionedBy   = "pv.kubernetes.io/provisioned-by"
	hostnameLabel   = "kubernetes.io/hostname"
)

type provisioner struct {
	client        kubernetes.Interface
	claims        corelisters.PersistentVolumeClaimLister
	volumes       corelisters.PersistentVolumeLister
	classes       storagelisters.StorageClassLister
	hostDirectory string // with {node} in place of the node's name
	nodeDirectory string
}

func main() {
	kubeconfig := flag.String("kubeconfig", "", "path of the kubeconfig file")
	hostDirectory := flag.String("host-directory", "", "host path of a node's volume directory; {node} is replaced by the node name")
	nodeDirectory := flag.String("node-directory", "", "path of the volume directory inside a node")
	flag.Parse()
	config, err := clientcmd.BuildConfigFromFlags("", *kubeconfig)
	if err != nil {
		klog.Exit(err)
	}
	if err := runProvisioner(context.Background(), kubernetes.NewForConfigOrDie(config), *hostDirectory, *nodeDirectory); err != nil {
		klog.Exit(err)
	}
}

func runProvisioner(ctx context.Context, client kubernetes.Interface, hostDirectory, nodeDirectory string) error {
	factory := informers.NewSharedInformerFactory(client, time.Minute)
	claims, volumes := factory.Core().V1().PersistentVolumeClaims(), factory.Core().V1().PersistentVolumes()
	classes := factory.Storage().V1().StorageClasses()
	p := &provisioner{client, claims.Lister(), volumes.Lister(), classes.Lister(), hostDirectory, nodeDirectory}

	// Every change triggers a full reconcile. There are few objects, and this makes missed or out-of-order events
	// harmless.
	changed := make(chan struct{}, 1)
	notify := func() {
		select {
		case changed <- struct{}{}:
		default:
		}
	}
	handler := cache.ResourceEventHandlerFuncs{
		AddFunc:    func(any) { notify() },
		UpdateFunc: func(any, any) { notify() },
		DeleteFunc: func(any) { notify() },
	}
	for _, informer := range []cache.SharedIndexInformer{claims.Informer(), volumes.Informer(), classes.Informer()} {
		if _, err := informer.AddEventHandler(handler); err != nil {
			return err
		}
	}
	factory.Start(ctx.Done())
	for kind, synced := range factory.WaitForCacheSync(ctx.Done()) {
		if !synced {
			return fmt.Errorf("could not sync the informer cache for %v", kind)
		}
	}
	for {
		if err := p.reconcile(ctx); err != nil {
			klog.ErrorS(err, "Reconcile failed; retrying")
			time.AfterFunc(time.Second, notify)
		}
		select {
		case <-ctx.Done():
			return nil
		case <-changed:
		}
	}
}

func (p *provisioner) reconcile(ctx context.Context) error {
	claims, err := p.claims.List(labels.Everything())
	if err != nil {
		return err
	}
	volumes, err := p.volumes.List(labels.Everything())
	if err != nil {
		return err
	}
	var failures []error
	for _, claim := range claims {
		failures = append(failures, p.reconcileClaim(ctx, claim))
	}
	for _, volume := range volumes {
		failures = append(failures, p.reconcileVolume(ctx, volume))
	}
	return errors.Join(failures...)
}

func (p *provisioner) reconcileClaim(ctx context.Context, claim *core.PersistentVolumeClaim) error {
	if claim.Spec.StorageClassName == nil || claim.DeletionTimestamp != nil {
		return nil
	}
	class, err := p.classes.Get(*claim.Spec.StorageClassName)
	if apierrors.IsNotFound(err) || err == nil && class.Provisioner != provisionerName {
		return nil
	}
	if err != nil {
		return err
	}
	switch {
	case claim.Spec.VolumeName == "" && claim.Annotations[selectedNode] != "":
		return p.create(ctx, claim, class)
	case claim.Status.Phase == core.ClaimBound:
		return p.expand(ctx, claim)
	}
	return nil
}

// create provisions the directory and the PV. The controller manager binds the PV.
func (p *provisioner) create(ctx context.Context, claim *core.PersistentVolumeClaim, class *storage.StorageClass) error {
	node, name := claim.Annotations[selectedNode], "pvc-"+string(claim.UID)
	if _, err := p.volumes.Get(name); err == nil {
		return nil
	}
	directory := p.hostPath(node, name)
	if err := os.MkdirAll(directory, 0o755); err != nil {
		return err
	}
	source := &core.LocalVolumeSource{Path: filepath.Join(p.nodeDirectory, name)}
	if class.Parameters["sized"] == "true" {
		device, err := createDevice(p.imagePath(node, name), claim.Spec.Resources.Requests.Storage().Value())
		if err != nil {
			return err
		}
		source = &core.LocalVolumeSource{Path: device, FSType: new("xfs")}
	}
	volume := &core.PersistentVolume{
		ObjectMeta: meta.ObjectMeta{Name: name, Annotations: map[string]string{provisionedBy: provisionerName}},
		Spec: core.PersistentVolumeSpec{
			Capacity:                      core.ResourceList{core.ResourceStorage: claim.Spec.Resources.Requests[core.ResourceStorage]},
			AccessModes:                   claim.Spec.AccessModes,
			PersistentVolumeReclaimPolicy: *class.ReclaimPolicy,
			StorageClassName:              class.Name,
			VolumeMode:                    claim.Spec.VolumeMode,
			ClaimRef: &core.ObjectReference{
				Kind: "PersistentVolumeClaim", APIVersion: "v1",
				Namespace: claim.Namespace, Name: claim.Name, UID: claim.UID,
			},
			PersistentVolumeSource: core.PersistentVolumeSource{Local: source},
			NodeAffinity: &core.VolumeNodeAffinity{Required: &core.NodeSelector{
				NodeSelectorTerms: []core.NodeSelectorTerm{{MatchExpressions: []core.NodeSelectorRequirement{
					{Key: hostnameLabel, Operator: core.NodeSelectorOpIn, Values: []string{node}},
				}}},
			}},
		},
	}
	_, err := p.client.CoreV1().PersistentVolumes().Create(ctx, volume, meta.CreateOptions{})
	if apierrors.IsAlreadyExists(err) {
		return nil
	}
	if err == nil {
		klog.InfoS("Created volume", "claim", klog.KObj(claim), "node", node, "directory", directory)
	}
	return err
}

// expand acts as the resizer: it updates the capacity of the PV, then of the PVC.
func (p *provisioner) expand(ctx context.Context, claim *core.PersistentVolumeClaim) error {
	requested := claim.Spec.Resources.Requests[core.ResourceStorage]
	volume, err := p.volumes.Get(claim.Spec.VolumeName)
	if apierrors.IsNotFound(err) || err == nil && volume.Annotations[provisionedBy] != provisionerName {
		return nil
	}
	if err != nil {
		return err
	}
	if current := volume.Spec.Capacity[core.ResourceStorage]; current.Cmp(requested) < 0 {
		if volume.Spec.Local.FSType != nil {
			if err := growDevice(p.imagePath(nodeOf(volume), volume.Name), volume.Spec.Local.Path, requested.Value()); err != nil {
				return err
			}
		}
		volume = volume.DeepCopy()
		volume.Spec.Capacity[core.ResourceStorage] = requested
		if _, err := p.client.CoreV1().PersistentVolumes().Update(ctx, volume, meta.UpdateOptions{}); err != nil {
			return err
		}
		klog.InfoS("Expanded volume", "claim", klog.KObj(claim), "to", requested.String())
	}
	if current := claim.Status.Capacity[core.ResourceStorage]; current.Cmp(requested) < 0 {
		claim = claim.DeepCopy()
		claim.Status.Capacity[core.ResourceStorage] = requested
		claim.Status.Conditions = nil // clears Resizing and FileSystemResizePending
		if _, err := p.client.CoreV1().PersistentVolumeClaims(claim.Namespace).UpdateStatus(ctx, claim, meta.UpdateOptions{}); err != nil {
			return err
		}
	}
	return nil
}

// reconcileVolume deletes a released volume whose reclaim policy is Delete.
func (p *provisioner) reconcileVolume(ctx context.Context, volume *core.PersistentVolume) error {
	if volume.Annotations[provisionedBy] != provisionerName || volume.DeletionTimestamp != nil ||
		volume.Status.Phase != core.VolumeReleased ||
		volume.Spec.PersistentVolumeReclaimPolicy != core.PersistentVolumeReclaimDelete {
		return nil
	}
	node := nodeOf(volume)
	if volume.Spec.Local.FSType != nil {
		if err := detachDevice(p.imagePath(node, volume.Name)); err != nil {
			return err
		}
	}
	directory := p.hostPath(node, volume.Name)
	if err := os.RemoveAll(directory); err != nil {
		return err
	}
	err := p.client.CoreV1().PersistentVolumes().Delete(ctx, volume.Name, meta.DeleteOptions{})
	if err != nil && !apierrors.IsNotFound(err) {
		return err
	}
	klog.InfoS("Deleted volume", "volume", volume.Name, "node", node, "directory", directory)
	return nil
}

func (p *provisioner) hostPath(node, volume string) string {
	return filepath.Join(strings.ReplaceAll(p.hostDirectory, "{node}", node), volume)
}

func (p *provisioner) imagePath(node, volume string) string {
	return filepath.Join(p.hostPath(node, volume), "image")
}

func nodeOf(volume *core.PersistentVolume) string {
	return volume.Spec.NodeAffinity.Required.NodeSelectorTerms[0].MatchExpressions[0].Values[0]
}
