package main

import (
	"context"
	"errors"
	"os"
	"strings"
	"syscall"

	"github.com/container-storage-interface/spec/lib/go/csi"
)

const volumesPerNodeMax = 24

type node struct {
	csi.UnimplementedNodeServer
	name string
}

func (n node) NodeGetInfo(context.Context, *csi.NodeGetInfoRequest) (*csi.NodeGetInfoResponse, error) {
	return &csi.NodeGetInfoResponse{NodeId: n.name, MaxVolumesPerNode: volumesPerNodeMax, AccessibleTopology: topology}, nil
}

func (node) NodeGetCapabilities(context.Context, *csi.NodeGetCapabilitiesRequest) (*csi.NodeGetCapabilitiesResponse, error) {
	response := &csi.NodeGetCapabilitiesResponse{}
	for _, kind := range []csi.NodeServiceCapability_RPC_Type{
		csi.NodeServiceCapability_RPC_STAGE_UNSTAGE_VOLUME,
		csi.NodeServiceCapability_RPC_EXPAND_VOLUME,
		csi.NodeServiceCapability_RPC_SINGLE_NODE_MULTI_WRITER,
	} {
		rpc := &csi.NodeServiceCapability_Rpc{Rpc: &csi.NodeServiceCapability_RPC{Type: kind}}
		response.Capabilities = append(response.Capabilities, &csi.NodeServiceCapability{Type: rpc})
	}
	return response, nil
}

func (n node) NodeStageVolume(_ context.Context, request *csi.NodeStageVolumeRequest) (*csi.NodeStageVolumeResponse, error) {
	v := volume(request.VolumeId)
	device := request.PublishContext[deviceKey]
	if v.read(nodeFile) != n.name || v.read(deviceFile) != device {
		return nil, v.violation("staged while it is not attached, or with the context of another attachment")
	}
	if staged := v.read(stagedFile); staged != "" && staged != request.StagingTargetPath {
		return nil, v.violation("staged at a second path")
	}

	if access := request.VolumeCapability.GetMount(); access != nil {
		if err := mount("xfs", device, request.StagingTargetPath, access.MountFlags...); err != nil {
			return nil, err
		}
	}
	return &csi.NodeStageVolumeResponse{}, v.write(stagedFile, request.StagingTargetPath)
}

func (n node) NodeUnstageVolume(_ context.Context, request *csi.NodeUnstageVolumeRequest) (*csi.NodeUnstageVolumeResponse, error) {
	v := volume(request.VolumeId)
	if v.read(nodeFile) != n.name || v.read(stagedFile) != request.StagingTargetPath {
		return &csi.NodeUnstageVolumeResponse{}, nil
	}
	if v.isPublished() {
		return nil, v.violation("unstaged while it is published")
	}

	if err := unmount(request.StagingTargetPath); err != nil {
		return nil, err
	}
	return &csi.NodeUnstageVolumeResponse{}, os.Remove(v.path(stagedFile))
}

func (n node) NodePublishVolume(_ context.Context, request *csi.NodePublishVolumeRequest) (*csi.NodePublishVolumeResponse, error) {
	target := request.TargetPath
	mode := "rw"
	if request.Readonly {
		mode = "ro"
	}
	if request.VolumeContext["csi.storage.k8s.io/ephemeral"] == "true" {
		return &csi.NodePublishVolumeResponse{}, errors.Join(os.MkdirAll(target, 0o755), mount("tmpfs", "tmpfs", target, mode))
	}

	v := volume(request.VolumeId)
	if v.read(nodeFile) != n.name || v.read(stagedFile) != request.StagingTargetPath {
		return nil, v.violation("published while it is not staged")
	}

	var err error
	if request.VolumeCapability.GetBlock() != nil {
		err = errors.Join(run("touch", target), mount("none", v.read(deviceFile), target, "bind", mode))
	} else {
		err = errors.Join(os.MkdirAll(target, 0o755), mount("none", request.StagingTargetPath, target, "bind", mode))
	}
	if err != nil {
		return nil, err
	}
	return &csi.NodePublishVolumeResponse{}, v.write(publishedFile(target), target)
}

func (node) NodeUnpublishVolume(_ context.Context, request *csi.NodeUnpublishVolumeRequest) (*csi.NodeUnpublishVolumeResponse, error) {
	if err := unmount(request.TargetPath); err != nil {
		return nil, err
	}
	if err := os.Remove(request.TargetPath); err != nil && !os.IsNotExist(err) {
		return nil, err
	}
	return &csi.NodeUnpublishVolumeResponse{}, os.RemoveAll(volume(request.VolumeId).path(publishedFile(request.TargetPath)))
}

func (n node) NodeExpandVolume(_ context.Context, request *csi.NodeExpandVolumeRequest) (*csi.NodeExpandVolumeResponse, error) {
	v := volume(request.VolumeId)
	staged := v.read(stagedFile)
	if v.read(nodeFile) != n.name || staged == "" {
		return nil, v.violation("expanded on a node where it is not staged")
	}

	err := run("losetup", "--set-capacity", v.read(deviceFile))
	if err == nil && request.VolumeCapability.GetBlock() == nil {
		err = run("xfs_growfs", staged)
	}
	return &csi.NodeExpandVolumeResponse{CapacityBytes: request.CapacityRange.RequiredBytes}, err
}

func mount(fsType, source, target string, options ...string) error {
	if isMounted(target) {
		return nil
	}
	return run("mount", "-t", fsType, "-o", strings.Join(append([]string{"defaults"}, options...), ","), source, target)
}

func unmount(target string) error {
	if !isMounted(target) {
		return nil
	}
	return syscall.Unmount(target, 0)
}

func isMounted(target string) bool {
	return strings.Contains(string(must(os.ReadFile("/proc/self/mounts"))), " "+target+" ")
}
