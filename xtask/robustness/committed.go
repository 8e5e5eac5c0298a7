package main

import (
	"fmt"

	"go.etcd.io/etcd/tests/v3/robustness/model"
	"go.etcd.io/etcd/tests/v3/robustness/report"
)

// The revision of an empty store.
const firstRevision = 1

// committedRequests stands in for etcd's WAL, which the validators replay: a request for each revision, with its changes.
// It also returns the number of revisions.
//
// The changes of a revision come from the acknowledged request that made it, so that watches are checked against
// something other than themselves. Only for an unanswered request or a revoked lease do they come from a watch.
func committedRequests(reports []report.ClientReport) ([]model.EtcdRequest, int, error) {
	changes := watchedChanges(reports)
	var unansweredCompactions []model.EtcdRequest

	for _, client := range reports {
		for _, operation := range client.KeyValue {
			request := operation.Input.(model.EtcdRequest)
			response := operation.Output.(model.MaybeEtcdResponse)

			if request.Type == model.Compact && response.Error != "" {
				unansweredCompactions = append(unansweredCompactions, request)
			}
			if made := acknowledgedChanges(request, response); len(made) > 0 {
				changes[response.Revision] = made
			}
		}
	}

	var requests []model.EtcdRequest
	for revision := int64(firstRevision + 1); len(requests) < len(changes); revision++ {
		made, isKnown := changes[revision]
		if !isKnown {
			return nil, 0, fmt.Errorf("no response and no watch shows what revision %d changed", revision)
		}
		requests = append(requests, model.EtcdRequest{Type: model.Txn, Txn: &model.TxnRequest{OperationsOnSuccess: made}})
	}

	// Nothing shows whether these took effect. The validators rule out those that are missing here.
	return append(requests, unansweredCompactions...), len(changes), nil
}

func acknowledgedChanges(request model.EtcdRequest, response model.MaybeEtcdResponse) []model.EtcdOperation {
	if request.Type != model.Txn || response.Error != "" || response.Txn == nil {
		return nil
	}
	operations := request.Txn.OperationsOnSuccess
	if response.Txn.Failure {
		operations = request.Txn.OperationsOnFailure
	}

	var changes []model.EtcdOperation
	for position, operation := range operations {
		switch {
		case operation.Type == model.PutOperation:
			changes = append(changes, put(operation.Put.Key, operation.Put.Value))
		case operation.Type == model.DeleteOperation && response.Txn.Results[position].Deleted > 0:
			changes = append(changes, operation)
		}
	}
	return changes
}

// watchedChanges returns the changes by revision. A watch of one key sees a part of a revision, so the longest view counts.
func watchedChanges(reports []report.ClientReport) map[int64][]model.EtcdOperation {
	changes := map[int64][]model.EtcdOperation{}
	for _, client := range reports {
		for _, watch := range client.Watch {
			for _, response := range watch.Responses {
				for revision, seen := range byRevision(response.Events) {
					if len(seen) > len(changes[revision]) {
						changes[revision] = seen
					}
				}
			}
		}
	}
	return changes
}

func byRevision(events []model.WatchEvent) map[int64][]model.EtcdOperation {
	changes := map[int64][]model.EtcdOperation{}
	for _, event := range events {
		change := put(event.Key, event.Value)
		if event.Type == model.DeleteOperation {
			change = model.EtcdOperation{Type: model.DeleteOperation, Delete: model.DeleteOptions{Key: event.Key}}
		}
		changes[event.Revision] = append(changes[event.Revision], change)
	}
	return changes
}

// put has no lease: the deletions of a revoked one are changes of their own here.
func put(key string, value model.ValueOrHash) model.EtcdOperation {
	return model.EtcdOperation{Type: model.PutOperation, Put: model.PutOptions{Key: key, Value: value}}
}
