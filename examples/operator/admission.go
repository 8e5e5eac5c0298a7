package main

import (
	"context"
	"errors"
	"strings"

	"sigs.k8s.io/controller-runtime/pkg/webhook/admission"
)

// admitter is the defaulting and the validating webhook.
type admitter struct{}

func (admitter) Default(_ context.Context, greeting *Greeting) error {
	if greeting.Spec.Salutation == "" {
		greeting.Spec.Salutation = "Hello"
	}
	return nil
}

func (admitter) ValidateCreate(_ context.Context, greeting *Greeting) (admission.Warnings, error) {
	if strings.TrimSpace(greeting.Spec.Recipient) == "" {
		return nil, errors.New("spec.recipient must not be blank")
	}
	return nil, nil
}

func (a admitter) ValidateUpdate(ctx context.Context, _, greeting *Greeting) (admission.Warnings, error) {
	return a.ValidateCreate(ctx, greeting)
}

func (admitter) ValidateDelete(context.Context, *Greeting) (admission.Warnings, error) {
	return nil, nil
}
