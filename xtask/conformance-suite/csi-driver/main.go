// Command csi-driver is a CSI driver for tests. It behaves like a cloud's disks: a volume is attached to one node at a time,
// staged there, and can grow. A volume is a file in a directory that all nodes see, attached as a loop device.
//
// The driver rejects a call that breaks the order that the CSI specification requires, and notes it in the file "violations".
// Its controller runs the controllers of Kubernetes' provisioner, attacher and resizer sidecars, linked as libraries.
package main

import (
	"context"
	"flag"
	"log"
	"net"
	"os"
	"path/filepath"
	"sync"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"google.golang.org/grpc"
	registration "k8s.io/kubelet/pkg/apis/pluginregistration/v1"
)

const (
	driverName         = "loop.xebec.test"
	controllerSocket   = "/tmp/csi.sock"
	nodeSocket         = "/var/lib/kubelet/plugins/" + driverName + "/csi.sock"
	registrationSocket = "/var/lib/kubelet/plugins_registry/" + driverName + "-reg.sock"
)

func main() {
	nodeName := flag.String("node", "", "name of the node to serve; without it, the controller runs")
	flag.Parse()

	server := grpc.NewServer(grpc.UnaryInterceptor(serializeAndLog))
	csi.RegisterIdentityServer(server, identity{})

	if *nodeName == "" {
		csi.RegisterControllerServer(server, controller{})
		serve(server, controllerSocket)
		startSidecars(context.Background())
	} else {
		csi.RegisterNodeServer(server, node{name: *nodeName})
		registration.RegisterRegistrationServer(server, registrar{})
		serve(server, nodeSocket)
		serve(server, registrationSocket)
	}
	select {}
}

func serve(server *grpc.Server, socket string) {
	check(os.MkdirAll(filepath.Dir(socket), 0o755))
	check(os.RemoveAll(socket))
	listener := must(net.Listen("unix", socket))
	go func() { check(server.Serve(listener)) }()
}

var volumeLocks sync.Map

// serializeAndLog runs the calls for one volume one at a time.
func serializeAndLog(ctx context.Context, request any, info *grpc.UnaryServerInfo, handle grpc.UnaryHandler) (any, error) {
	named, ok := request.(interface{ GetVolumeId() string })
	if !ok {
		return handle(ctx, request)
	}

	lock, _ := volumeLocks.LoadOrStore(named.GetVolumeId(), &sync.Mutex{})
	lock.(*sync.Mutex).Lock()
	defer lock.(*sync.Mutex).Unlock()

	response, err := handle(ctx, request)
	log.Printf("%s volume=%s error=%v", info.FullMethod, named.GetVolumeId(), err)
	return response, err
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func must[T any](value T, err error) T {
	check(err)
	return value
}
