package suite

import (
	"testing"

	"k8s.io/kubernetes/test/e2e/framework"
	podsecurity "k8s.io/pod-security-admission/test"
)

// TestPodSecurity creates the fixtures of every Pod Security check as dry runs, at each version in which a check changed.
func TestPodSecurity(t *testing.T) {
	config, err := framework.LoadConfig()
	if err != nil {
		t.Fatal(err)
	}
	// There are thousands of requests, one at a time: no rate limit in the client.
	config.QPS = -1

	podsecurity.Run(t, podsecurity.Options{ClientConfig: config})
}
