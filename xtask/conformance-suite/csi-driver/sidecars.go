package main

import (
	"context"
	"sync"
	"time"

	"github.com/kubernetes-csi/csi-lib-utils/connection"
	"github.com/kubernetes-csi/csi-lib-utils/metrics"
	"github.com/kubernetes-csi/external-attacher/v4/pkg/attacher"
	attach "github.com/kubernetes-csi/external-attacher/v4/pkg/controller"
	provision "github.com/kubernetes-csi/external-provisioner/v6/pkg/controller"
	resize "github.com/kubernetes-csi/external-resizer/v2/pkg/controller"
	resizeclient "github.com/kubernetes-csi/external-resizer/v2/pkg/csi"
	"github.com/kubernetes-csi/external-resizer/v2/pkg/resizer"
	"google.golang.org/grpc"
	"k8s.io/client-go/informers"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/rest"
	"k8s.io/client-go/util/workqueue"
	translation "k8s.io/csi-translation-lib"
	"k8s.io/klog/v2"
	provisioning "sigs.k8s.io/sig-storage-lib-external-provisioner/v13/controller"
)

const (
	workers       = 10
	callTimeout   = time.Minute
	resyncPeriod  = 10 * time.Minute
	retryDelayMax = 10 * time.Second
	defaultFSType = "xfs"
)

// sidecars holds what the three controllers share.
type sidecars struct {
	client    kubernetes.Interface
	informers informers.SharedInformerFactory
	driver    *grpc.ClientConn
}

func startSidecars(ctx context.Context) {
	config := must(rest.InClusterConfig())
	config.QPS = -1
	client := must(kubernetes.NewForConfig(config))
	driver := must(connection.Connect(ctx, controllerSocket, metrics.NewCSIMetricsManager(driverName)))
	shared := sidecars{client, informers.NewSharedInformerFactory(client, resyncPeriod), driver}

	provisionController := shared.provisioner(ctx)
	attachController := shared.attacher()
	resizeController := shared.resizer(ctx)
	shared.informers.Start(ctx.Done())
	shared.informers.WaitForCacheSync(ctx.Done())

	go provisionController.Run(ctx)
	go attachController.Run(ctx, workers, &sync.WaitGroup{})
	go resizeController.Run(workers, ctx, &sync.WaitGroup{})
}

func (s sidecars) provisioner(ctx context.Context) *provisioning.ProvisionController {
	const wholeUID, strictTopology, immediateTopology = -1, false, true
	const extraMetadata, publishReadOnly, keepVolumeMode = false, false, true
	core := s.informers.Core().V1()
	storage := s.informers.Storage().V1()
	ofPlugin, ofController, err := provision.GetDriverCapabilities(s.driver, callTimeout)
	check(err)

	provisioner := provision.NewCSIProvisioner(
		s.client, callTimeout, driverName, "pvc", wholeUID, s.driver, nil, driverName, ofPlugin, ofController,
		"", strictTopology, immediateTopology, translation.New(),
		storage.StorageClasses().Lister(), storage.CSINodes().Lister(), core.Nodes().Lister(),
		core.PersistentVolumeClaims().Lister(), storage.VolumeAttachments().Lister(), nil,
		extraMetadata, defaultFSType, nil, publishReadOnly, keepVolumeMode, provision.NewInMemoryStore(),
	)
	return provisioning.NewProvisionController(ctx, s.client, driverName, provisioner,
		provisioning.LeaderElection(false),
		provisioning.AddFinalizer(true),
		provisioning.RateLimiter(backOff()),
		provisioning.FailedProvisionThreshold(0),
		provisioning.FailedDeleteThreshold(0),
		provisioning.ClaimsInformer(core.PersistentVolumeClaims().Informer()),
	)
}

func (s sidecars) attacher() *attach.CSIAttachController {
	const publishReadOnly, multiWriter, listVolumes = false, true, false
	timeout := callTimeout
	volumes := s.informers.Core().V1().PersistentVolumes()
	storage := s.informers.Storage().V1()

	handler := attach.NewCSIHandler(
		s.client, driverName, attacher.NewAttacher(s.driver), attacher.NewVolumeLister(s.driver, 0),
		volumes.Lister(), storage.CSINodes().Lister(), storage.VolumeAttachments().Lister(),
		&timeout, publishReadOnly, multiWriter, translation.New(), defaultFSType,
	)
	return attach.NewCSIAttachController(klog.Background(), s.client, driverName, handler,
		storage.VolumeAttachments(), volumes, backOff(), backOff(), listVolumes, resyncPeriod)
}

func (s sidecars) resizer(ctx context.Context) resize.ResizeController {
	const watchPods = false
	driver := must(resizeclient.New(ctx, controllerSocket, callTimeout, metrics.NewCSIMetricsManager(driverName)))
	expander := must(resizer.NewResizerFromClient(driver, callTimeout, s.client, driverName))
	return resize.NewResizeController(driverName, expander, s.client, resyncPeriod, s.informers, backOff(), watchPods, retryDelayMax)
}

func backOff() workqueue.TypedRateLimiter[string] {
	return workqueue.NewTypedItemExponentialFailureRateLimiter[string](time.Second, retryDelayMax)
}
