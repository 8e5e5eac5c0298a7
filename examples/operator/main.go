// Command operator is a small controller-runtime operator. It keeps a ConfigMap for each Greeting, and serves the
// Greetings' defaulting, validating and conversion webhooks. Nothing in it is specific to Xebec.
package main

import (
	"fmt"
	"os"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/runtime"
	ctrl "sigs.k8s.io/controller-runtime"
	"sigs.k8s.io/controller-runtime/pkg/log/zap"
	metrics "sigs.k8s.io/controller-runtime/pkg/metrics/server"
)

func main() {
	ctrl.SetLogger(zap.New())
	if err := run(); err != nil {
		ctrl.Log.Error(err, "failed to run the operator")
		os.Exit(1)
	}
}

func run() error {
	scheme := runtime.NewScheme()
	if err := corev1.AddToScheme(scheme); err != nil {
		return err
	}
	addGreetings(scheme)
	manager, err := ctrl.NewManager(ctrl.GetConfigOrDie(), ctrl.Options{
		Scheme:                 scheme,
		LeaderElection:         true,
		LeaderElectionID:       "greeter",
		HealthProbeBindAddress: ":8081",
		Metrics:                metrics.Options{BindAddress: "0"},
	})
	if err != nil {
		return fmt.Errorf("failed to create the manager: %w", err)
	}
	// Every replica serves the webhooks; only the leader reconciles.
	webhooks := ctrl.NewWebhookManagedBy(manager, &Greeting{}).WithDefaulter(admitter{}).WithValidator(admitter{})
	if err := webhooks.Complete(); err != nil {
		return fmt.Errorf("failed to register the webhooks: %w", err)
	}
	if err := manager.AddReadyzCheck("webhooks", manager.GetWebhookServer().StartedChecker()); err != nil {
		return err
	}
	controller := ctrl.NewControllerManagedBy(manager).For(&Greeting{}).Owns(&corev1.ConfigMap{})
	if err := controller.Complete(reconciler{manager.GetClient()}); err != nil {
		return fmt.Errorf("failed to register the controller: %w", err)
	}
	return manager.Start(ctrl.SetupSignalHandler())
}
