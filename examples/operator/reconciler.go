package main

import (
	"context"
	"fmt"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	ctrl "sigs.k8s.io/controller-runtime"
	"sigs.k8s.io/controller-runtime/pkg/client"
)

// reconciler writes each Greeting's text to a ConfigMap of the same name, and then to its status.
type reconciler struct{ client.Client }

func (r reconciler) Reconcile(ctx context.Context, request ctrl.Request) (ctrl.Result, error) {
	var greeting Greeting
	if err := r.Get(ctx, request.NamespacedName, &greeting); err != nil {
		// The garbage collector deletes the ConfigMap of a deleted Greeting.
		return ctrl.Result{}, client.IgnoreNotFound(err)
	}
	text := fmt.Sprintf("%s, %s!", greeting.Spec.Salutation, greeting.Spec.Recipient)
	configMap := &corev1.ConfigMap{ObjectMeta: metav1.ObjectMeta{Namespace: greeting.Namespace, Name: greeting.Name}}
	_, err := ctrl.CreateOrUpdate(ctx, r.Client, configMap, func() error {
		configMap.Data = map[string]string{"text": text}
		return ctrl.SetControllerReference(&greeting, configMap, r.Scheme())
	})
	if err != nil || greeting.Status.Text == text {
		return ctrl.Result{}, err
	}
	greeting.Status.Text = text
	return ctrl.Result{}, r.Status().Update(ctx, &greeting)
}
