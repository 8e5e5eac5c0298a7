package main

import (
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"sigs.k8s.io/controller-runtime/pkg/conversion"
)

const group = "greeter.example.com"

// Greeting is version v1, which is stored.
type Greeting struct {
	metav1.TypeMeta   `json:",inline"`
	metav1.ObjectMeta `json:"metadata,omitempty"`
	Spec              GreetingSpec   `json:"spec"`
	Status            GreetingStatus `json:"status,omitzero"`
}

// GreetingSpec says whom to greet, and how.
type GreetingSpec struct {
	Recipient  string `json:"recipient"`
	Salutation string `json:"salutation,omitempty"`
}

// GreetingStatus is what the controller last wrote to the ConfigMap.
type GreetingStatus struct {
	Text string `json:"text,omitempty"`
}

// GreetingList is a list of Greetings.
type GreetingList struct {
	metav1.TypeMeta `json:",inline"`
	metav1.ListMeta `json:"metadata,omitempty"`
	Items           []Greeting `json:"items"`
}

// GreetingV1alpha1 is the older version, whose fields have other names.
type GreetingV1alpha1 struct {
	metav1.TypeMeta   `json:",inline"`
	metav1.ObjectMeta `json:"metadata,omitempty"`
	Spec              struct {
		Who  string `json:"who"`
		Word string `json:"word,omitempty"`
	} `json:"spec"`
	Status GreetingStatus `json:"status,omitzero"`
}

func addGreetings(scheme *runtime.Scheme) {
	v1 := schema.GroupVersion{Group: group, Version: "v1"}
	scheme.AddKnownTypes(v1, &Greeting{}, &GreetingList{})
	metav1.AddToGroupVersion(scheme, v1)
	scheme.AddKnownTypeWithName(schema.GroupVersionKind{Group: group, Version: "v1alpha1", Kind: "Greeting"}, &GreetingV1alpha1{})
}

// Hub marks v1 as the version that the others convert through.
func (*Greeting) Hub() {}

// ConvertTo converts to v1.
func (old *GreetingV1alpha1) ConvertTo(hub conversion.Hub) error {
	greeting := hub.(*Greeting)
	greeting.ObjectMeta, greeting.Status = old.ObjectMeta, old.Status
	greeting.Spec = GreetingSpec{Recipient: old.Spec.Who, Salutation: old.Spec.Word}
	return nil
}

// ConvertFrom converts from v1.
func (old *GreetingV1alpha1) ConvertFrom(hub conversion.Hub) error {
	greeting := hub.(*Greeting)
	old.ObjectMeta, old.Status = greeting.ObjectMeta, greeting.Status
	old.Spec.Who, old.Spec.Word = greeting.Spec.Recipient, greeting.Spec.Salutation
	return nil
}

// DeepCopyObject implements runtime.Object.
func (greeting *Greeting) DeepCopyObject() runtime.Object {
	copied := *greeting
	greeting.DeepCopyInto(&copied.ObjectMeta)
	return &copied
}

// DeepCopyObject implements runtime.Object.
func (old *GreetingV1alpha1) DeepCopyObject() runtime.Object {
	copied := *old
	old.DeepCopyInto(&copied.ObjectMeta)
	return &copied
}

// DeepCopyObject implements runtime.Object.
func (list *GreetingList) DeepCopyObject() runtime.Object {
	copied := GreetingList{TypeMeta: list.TypeMeta, ListMeta: *list.DeepCopy()}
	for _, item := range list.Items {
		copied.Items = append(copied.Items, *item.DeepCopyObject().(*Greeting))
	}
	return &copied
}
