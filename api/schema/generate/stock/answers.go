package stock

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"path"
	"regexp"
	"slices"
	"strings"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"xebec.io/api/schema/generate/review"
)

// All components share one registry of gates, so the API server also reports the kubelet's. A stable gate has no stage.
var gateMetric = regexp.MustCompile(`(?m)^kubernetes_feature_enabled\{name="(\w+)",stage="(\w*)"\} ([01])$`)

func (c client) release(minor int) (review.Release, error) {
	gates, gatesErr := c.gates()
	resources, resourcesErr := c.resources()
	return review.Release{Minor: minor, Gates: gates, Resources: resources}, errors.Join(gatesErr, resourcesErr)
}

func (c client) gates() (map[string]review.Gate, error) {
	metrics, err := c.get("/metrics")
	if err != nil {
		return nil, err
	}

	gates := map[string]review.Gate{}
	for _, match := range gateMetric.FindAllStringSubmatch(string(metrics), -1) {
		gates[match[1]] = review.Gate{IsStable: match[2] == "", IsOn: match[3] == "1"}
	}
	if len(gates) == 0 {
		return nil, fmt.Errorf("no line of /metrics matches %s", gateMetric)
	}
	return gates, nil
}

func (c client) resources() (map[string]review.Resource, error) {
	var groups metav1.APIGroupList
	if err := c.getJSON("/apis", &groups); err != nil {
		return nil, err
	}
	paths := []string{"/api/v1"}
	for _, group := range groups.Groups {
		for _, version := range group.Versions {
			paths = append(paths, "/apis/"+version.GroupVersion)
		}
	}

	resources := map[string]review.Resource{}
	for _, path := range paths {
		var list metav1.APIResourceList
		if err := c.getJSON(path, &list); err != nil {
			return nil, err
		}
		for _, resource := range list.APIResources {
			plural, _, _ := strings.Cut(resource.Name, "/")
			name := list.GroupVersion + " " + plural
			resources[name] = append(resources[name], line(list.GroupVersion, resource))
			slices.Sort(resources[name])
		}
	}
	return resources, nil
}

// line prints a resource or subresource in the format of kubernetes.resources.
func line(apiVersion string, resource metav1.APIResource) string {
	verbs := strings.Join(slices.Sorted(slices.Values(resource.Verbs)), ",")
	if _, subresource, found := strings.Cut(resource.Name, "/"); found {
		exchanged := cmp.Or(path.Join(resource.Group, resource.Version), apiVersion)
		return strings.Join([]string{"S", subresource, exchanged, resource.Kind, verbs}, " ")
	}

	scope := "cluster"
	if resource.Namespaced {
		scope = "namespaced"
	}
	words := []string{"R", apiVersion, resource.Name, resource.Kind, scope, verbs}
	if len(resource.ShortNames) > 0 {
		words = append(words, "short="+strings.Join(resource.ShortNames, ","))
	}
	if len(resource.Categories) > 0 {
		words = append(words, "cat="+strings.Join(resource.Categories, ","))
	}
	return strings.Join(words, " ")
}

func (c client) getJSON(path string, into any) error {
	body, err := c.get(path)
	if err != nil {
		return err
	}
	return json.Unmarshal(body, into)
}
