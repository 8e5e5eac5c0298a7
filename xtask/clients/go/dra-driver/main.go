// A DRA driver on Kubernetes' kubeletplugin library. Each of its devices appears in a container as
// /dev/widget, a copy of /dev/zero, and is named in the variable WIDGET.
package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"log"
	"os"
	"os/signal"
	"path/filepath"
	"syscall"

	resourceapi "k8s.io/api/resource/v1"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/rest"
	"k8s.io/dynamic-resource-allocation/kubeletplugin"
	"k8s.io/dynamic-resource-allocation/resourceslice"
)

const (
	driverName     = "widget.example.com"
	cdiKind        = driverName + "/widget"
	cdiDir         = "/var/run/cdi"
	devicesPerNode = 3
)

type object = map[string]any

type driver struct{}

func main() {
	if err := run(os.Getenv("NODE_NAME")); err != nil {
		log.Fatal(err)
	}
}

func run(node string) error {
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer stop()

	config, err := rest.InClusterConfig()
	if err != nil {
		return err
	}
	plugin, err := kubeletplugin.Start(ctx, driver{}, kubeletplugin.DriverName(driverName),
		kubeletplugin.PluginDataDirectoryPath(os.Getenv("PLUGIN_DIR")),
		kubeletplugin.NodeName(node), kubeletplugin.KubeClient(kubernetes.NewForConfigOrDie(config)))
	if err != nil {
		return err
	}
	defer plugin.Stop()

	var slice resourceslice.Slice
	for index := range int64(devicesPerNode) {
		slice.Devices = append(slice.Devices, resourceapi.Device{
			Name:       fmt.Sprintf("widget-%d", index),
			Attributes: map[resourceapi.QualifiedName]resourceapi.DeviceAttribute{"index": {IntValue: &index}},
		})
	}
	pools := map[string]resourceslice.Pool{node: {Slices: []resourceslice.Slice{slice}}}
	if err := plugin.PublishResources(ctx, resourceslice.DriverResources{Pools: pools}); err != nil {
		return err
	}

	<-ctx.Done()
	return nil
}

func (driver) PrepareResourceClaims(_ context.Context, claims []*resourceapi.ResourceClaim) (map[types.UID]kubeletplugin.PrepareResult, error) {
	results := map[types.UID]kubeletplugin.PrepareResult{}
	for _, claim := range claims {
		devices, err := prepare(claim)
		results[claim.UID] = kubeletplugin.PrepareResult{Devices: devices, Err: err}
	}
	return results, nil
}

// prepare writes one CDI spec for a claim. `cargo xtask clients` reads the lines that it prints.
func prepare(claim *resourceapi.ResourceClaim) ([]kubeletplugin.Device, error) {
	var devices []kubeletplugin.Device
	var specs []object
	for _, allocated := range claim.Status.Allocation.Devices.Results {
		name := fmt.Sprintf("claim-%s-%s", claim.UID, allocated.Device)
		specs = append(specs, object{"name": name, "containerEdits": object{
			"env":         []string{fmt.Sprintf("WIDGET=%s/%s", allocated.Pool, allocated.Device)},
			"deviceNodes": []object{{"path": "/dev/widget", "hostPath": "/dev/zero"}},
		}})
		devices = append(devices, kubeletplugin.Device{
			Requests:     []string{allocated.Request},
			PoolName:     allocated.Pool,
			DeviceName:   allocated.Device,
			CDIDeviceIDs: []string{cdiKind + "=" + name},
		})
		fmt.Printf("prepared %s %s/%s\n", claim.UID, allocated.Pool, allocated.Device)
	}

	spec, err := json.Marshal(object{"cdiVersion": "0.5.0", "kind": cdiKind, "devices": specs})
	if err != nil {
		return nil, err
	}
	return devices, os.WriteFile(specPath(claim.UID), spec, 0o644)
}

func (driver) UnprepareResourceClaims(_ context.Context, claims []kubeletplugin.NamespacedObject) (map[types.UID]error, error) {
	results := map[types.UID]error{}
	for _, claim := range claims {
		if err := os.Remove(specPath(claim.UID)); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return nil, err
		}
		results[claim.UID] = nil
		fmt.Printf("unprepared %s\n", claim.UID)
	}
	return results, nil
}

func (driver) HandleError(_ context.Context, err error, message string) {
	log.Printf("%s: %v", message, err)
}

func specPath(claim types.UID) string {
	return filepath.Join(cdiDir, fmt.Sprintf("widget-%s.json", claim))
}
