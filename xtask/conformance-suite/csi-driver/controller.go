package main

import (
	"context"
	"errors"
	"os"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// The key in the publish context under which a node learns the device.
const deviceKey = "device"

type controller struct {
	csi.UnimplementedControllerServer
}

func (controller) ControllerGetCapabilities(context.Context, *csi.ControllerGetCapabilitiesRequest) (*csi.ControllerGetCapabilitiesResponse, error) {
	response := &csi.ControllerGetCapabilitiesResponse{}
	for _, kind := range []csi.ControllerServiceCapability_RPC_Type{
		csi.ControllerServiceCapability_RPC_CREATE_DELETE_VOLUME,
		csi.ControllerServiceCapability_RPC_PUBLISH_UNPUBLISH_VOLUME,
		csi.ControllerServiceCapability_RPC_EXPAND_VOLUME,
		csi.ControllerServiceCapability_RPC_SINGLE_NODE_MULTI_WRITER,
	} {
		rpc := &csi.ControllerServiceCapability_Rpc{Rpc: &csi.ControllerServiceCapability_RPC{Type: kind}}
		response.Capabilities = append(response.Capabilities, &csi.ControllerServiceCapability{Type: rpc})
	}
	return response, nil
}

func (controller) CreateVolume(_ context.Context, request *csi.CreateVolumeRequest) (*csi.CreateVolumeResponse, error) {
	v := volume(request.Name)
	size := request.CapacityRange.RequiredBytes
	created := &csi.Volume{VolumeId: request.Name, CapacityBytes: size, AccessibleTopology: []*csi.Topology{topology}}
	if _, err := os.Stat(v.path(imageFile)); err == nil {
		return &csi.CreateVolumeResponse{Volume: created}, nil
	}

	// The image gets its name when it is complete, so that a retry never formats one that is in use.
	const partial = "partial"
	if err := errors.Join(os.MkdirAll(v.path(""), 0o755), v.write(partial, ""), os.Truncate(v.path(partial), size)); err != nil {
		return nil, err
	}
	if request.VolumeCapabilities[0].GetMount() != nil {
		// XFS, because ext4 grows online only with CAP_SYS_RESOURCE, which sandboxes often lack.
		if err := run("mkfs.xfs", "-q", v.path(partial)); err != nil {
			return nil, err
		}
	}
	return &csi.CreateVolumeResponse{Volume: created}, os.Rename(v.path(partial), v.path(imageFile))
}

func (controller) DeleteVolume(_ context.Context, request *csi.DeleteVolumeRequest) (*csi.DeleteVolumeResponse, error) {
	v := volume(request.VolumeId)
	// No violation: the provisioner knows only the attachments of its own PersistentVolume, and several may name one volume.
	if v.read(nodeFile) != "" {
		return nil, status.Error(codes.FailedPrecondition, "the volume is attached")
	}
	return &csi.DeleteVolumeResponse{}, os.RemoveAll(v.path(""))
}

func (controller) ControllerPublishVolume(_ context.Context, request *csi.ControllerPublishVolumeRequest) (*csi.ControllerPublishVolumeResponse, error) {
	v := volume(request.VolumeId)
	switch v.read(nodeFile) {
	case request.NodeId:
	case "":
		device, err := output("losetup", "--find", "--show", v.path(imageFile))
		if err != nil {
			return nil, err
		}
		if err := errors.Join(v.write(deviceFile, device), v.write(nodeFile, request.NodeId)); err != nil {
			return nil, err
		}
	default:
		return nil, v.violation("attached while another node has it")
	}
	return &csi.ControllerPublishVolumeResponse{PublishContext: map[string]string{deviceKey: v.read(deviceFile)}}, nil
}

func (controller) ControllerUnpublishVolume(_ context.Context, request *csi.ControllerUnpublishVolumeRequest) (*csi.ControllerUnpublishVolumeResponse, error) {
	v := volume(request.VolumeId)
	if v.read(nodeFile) != request.NodeId {
		return &csi.ControllerUnpublishVolumeResponse{}, nil
	}
	if v.read(stagedFile) != "" {
		return nil, v.violation("detached while it is staged")
	}

	if err := run("losetup", "--detach", v.read(deviceFile)); err != nil {
		return nil, err
	}
	return &csi.ControllerUnpublishVolumeResponse{}, errors.Join(os.Remove(v.path(nodeFile)), os.Remove(v.path(deviceFile)))
}

func (controller) ControllerExpandVolume(_ context.Context, request *csi.ControllerExpandVolumeRequest) (*csi.ControllerExpandVolumeResponse, error) {
	image := volume(request.VolumeId).path(imageFile)
	info, err := os.Stat(image)
	if err != nil {
		return nil, err
	}

	size := max(request.CapacityRange.RequiredBytes, info.Size())
	return &csi.ControllerExpandVolumeResponse{CapacityBytes: size, NodeExpansionRequired: true}, os.Truncate(image, size)
}
