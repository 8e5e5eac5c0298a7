// Command robustness drives the traffic of etcd's robustness tests against the store of a chaos run, and checks it with
// their validators. It is that run's --workload-command: the store is named in its environment, and the end of its
// standard input ends the traffic (docs/testing/robustness.md).
package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/anishathalye/porcupine"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"go.etcd.io/etcd/tests/v3/robustness/client"
	"go.etcd.io/etcd/tests/v3/robustness/identity"
	"go.etcd.io/etcd/tests/v3/robustness/model"
	"go.etcd.io/etcd/tests/v3/robustness/report"
	"go.etcd.io/etcd/tests/v3/robustness/traffic"
	"go.etcd.io/etcd/tests/v3/robustness/validate"
	"go.uber.org/zap"
	"golang.org/x/time/rate"
)

const (
	// Longer than a fault. etcd's own 200 ms suit one short fault a run: every request that times out may take effect at any
	// later time, and a few dozen of them make the search for a linearization endless.
	requestTimeout = 10 * time.Second
	// Time for the last write, and for the watchers to receive it.
	settleMax = time.Minute
	// Time for the search for a linearization.
	linearizationMax = 2 * time.Minute
	// Less often than in etcd's own profiles, so that some watcher sees each revision before it is compacted.
	compactionPeriod = 2 * time.Second
	// Revisions without which a run is undecided.
	revisionsMin = 100
	// Keys that etcd's traffic uses at a time.
	keyCount = 10
)

var traffics = map[string]traffic.Traffic{
	"etcd":       traffic.EtcdPutDeleteLease,
	"kubernetes": traffic.Kubernetes,
}

func main() {
	// The run reads standard output as lines of a history, and the validators print their differences there.
	os.Stdout = os.Stderr

	if err := run(); err != nil {
		fmt.Fprintln(os.Stderr, "robustness:", err)
		os.Exit(1)
	}
}

func run() error {
	if len(os.Args) != 2 || traffics[os.Args[1]] == nil {
		return errors.New("expected one argument: etcd or kubernetes")
	}
	kind := traffics[os.Args[1]]
	traffic.RequestTimeout = requestTimeout

	logger, err := zap.NewProduction(zap.IncreaseLevel(zap.WarnLevel), zap.AddStacktrace(zap.PanicLevel))
	if err != nil {
		return err
	}
	endpoints, err := plaintextEndpoints(strings.Split(os.Getenv("XEBEC_CHAOS_ENDPOINTS"), ","))
	if err != nil {
		return err
	}

	reports, err := record(logger, kind, endpoints)
	if err != nil {
		return err
	}
	return check(logger, kind, reports)
}

// record runs the traffic until standard input ends, and returns what its clients saw.
func record(logger *zap.Logger, kind traffic.Traffic, endpoints []string) ([]report.ClientReport, error) {
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	clients := client.NewSet(identity.NewIDProvider(), time.Now())
	defer clients.Close()

	if err := traffic.CheckEmptyDatabaseAtStart(ctx, logger, endpoints, clients); err != nil {
		return nil, err
	}

	lastRevision := make(chan int64, 1)
	watched := make(chan error, 1)
	go func() {
		watched <- client.CollectClusterWatchEvents(ctx, client.CollectClusterWatchEventsParam{
			Lg: logger, Endpoints: endpoints, MaxRevisionChan: lastRevision, ClientSet: clients,
		})
	}()

	if err := simulate(ctx, logger, kind, endpoints, clients); err != nil {
		return nil, err
	}
	revision, err := writeLast(ctx, endpoints, clients)
	if err != nil {
		return nil, fmt.Errorf("the last write failed: %w", err)
	}

	lastRevision <- revision
	select {
	case err := <-watched:
		return clients.Reports(), err
	case <-time.After(settleMax):
		return nil, fmt.Errorf("a member's watcher has not reached revision %d after %v", revision, settleMax)
	}
}

func simulate(ctx context.Context, logger *zap.Logger, kind traffic.Traffic, endpoints []string, clients *client.ClientSet) error {
	profile := traffic.KeyValueMedium
	limiter := rate.NewLimiter(rate.Limit(profile.MaximalQPS), profile.BurstableQPS)
	keys := traffic.NewKeyStore(keyCount, "key")
	storage := traffic.NewKubernetesStorage()

	finish := make(chan struct{})
	var running sync.WaitGroup
	defer running.Wait()
	defer close(finish)

	err := errors.Join(
		traffic.SimulateKeyValueTraffic(ctx, &running, &profile, endpoints, clients, kind, traffic.RunTrafficLoopParam{
			QPSLimiter:                         limiter,
			IDs:                                clients.IdentityProvider(),
			LeaseIDStorage:                     identity.NewLeaseIDStorage(),
			NonUniqueRequestConcurrencyLimiter: traffic.NewConcurrencyLimiter(profile.MaxNonUniqueRequestConcurrency),
			KeyStore:                           keys,
			Storage:                            storage,
			Finish:                             finish,
		}),
		traffic.SimulateWatchTraffic(ctx, &running, &traffic.WatchDefault, endpoints, clients, kind, traffic.RunWatchLoopParam{
			Config: traffic.WatchDefault, QPSLimiter: limiter, KeyStore: keys, Storage: storage, Finish: finish, Logger: logger,
		}),
		traffic.SimulateCompactionTraffic(ctx, &running, &traffic.Compaction{}, endpoints, clients, kind, traffic.RunCompactLoopParam{
			Period: compactionPeriod, Finish: finish,
		}),
	)
	if err != nil {
		return err
	}

	_, err = io.Copy(io.Discard, os.Stdin)
	return err
}

// writeLast makes a write that follows every request of the traffic, and returns its revision.
func writeLast(ctx context.Context, endpoints []string, clients *client.ClientSet) (int64, error) {
	ctx, cancel := context.WithTimeout(ctx, settleMax)
	defer cancel()

	last, err := clients.NewClient(endpoints)
	if err != nil {
		return 0, err
	}
	response, err := last.Put(ctx, "last", "write")
	if err != nil {
		return 0, err
	}
	return response.Header.Revision, nil
}

// isRefused reports whether a request certainly changed nothing. The validators take every error for an unknown outcome,
// and a client that missed the response to a revocation gets this one for the rest of the run.
func isRefused(operation porcupine.Operation) bool {
	return operation.Output.(model.MaybeEtcdResponse).Error == rpctypes.ErrLeaseNotFound.Error()
}

func check(logger *zap.Logger, kind traffic.Traffic, reports []report.ClientReport) error {
	for index := range reports {
		reports[index].KeyValue = slices.DeleteFunc(reports[index].KeyValue, isRefused)
	}

	committed, revisions, err := committedRequests(reports)
	if err != nil {
		return fmt.Errorf("undecided: %w", err)
	}
	if revisions < revisionsMin {
		return fmt.Errorf("undecided: the traffic made only %d revisions", revisions)
	}

	config := validate.Config{ExpectRevisionUnique: kind.ExpectUniqueRevision()}
	result := validate.ValidateAndReturnVisualize(logger, config, reports, committed, linearizationMax)

	requests := traffic.CalculateStats(reports, 0, time.Duration(1<<63-1))
	fmt.Fprintf(os.Stderr, "robustness: %d requests answered and %d not, %d revisions; linearization: %s, watch: %s, stale reads: %s\n",
		requests.Successes, requests.Failures, revisions, result.Linearization, result.Watch, result.Serializable)

	if result.Linearization.Status == validate.Failure {
		page := filepath.Join(os.Getenv("XEBEC_CHAOS_FOLDER"), "linearization.html")
		return errors.Join(result.Error(), porcupine.VisualizePath(result.Linearization.Model, result.Linearization.Info, page))
	}
	return result.Error()
}
