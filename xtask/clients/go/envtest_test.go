// Package clients tests `xebec envtest` as an operator's author uses it. Its imports also pin the
// version of controller-runtime whose own specs `cargo xtask clients` runs.
package clients

import (
	"testing"

	. "github.com/onsi/ginkgo/v2"
	. "github.com/onsi/gomega"
	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"sigs.k8s.io/controller-runtime/pkg/cache"
	"sigs.k8s.io/controller-runtime/pkg/client"
	"sigs.k8s.io/controller-runtime/pkg/envtest"
)

func TestEnvtest(t *testing.T) {
	RegisterFailHandler(Fail)
	RunSpecs(t, "envtest")
}

var _ = Describe("an unchanged envtest", func() {
	var environment *envtest.Environment

	BeforeEach(func() {
		environment = &envtest.Environment{}
		Expect(environment.Start()).Error().NotTo(HaveOccurred())
		DeferCleanup(environment.Stop)
	})

	It("has the default namespace when it has started", func(ctx SpecContext) {
		objects, err := cache.New(environment.Config, cache.Options{})
		Expect(err).NotTo(HaveOccurred())
		go func() {
			defer GinkgoRecover()
			Expect(objects.Start(ctx)).To(Succeed())
		}()

		Expect(objects.WaitForCacheSync(ctx)).To(BeTrue())
		Expect(objects.Get(ctx, client.ObjectKey{Name: "default"}, &corev1.Namespace{})).To(Succeed())
	})

	It("authenticates an added user, and enforces RBAC", func(ctx SpecContext) {
		user, err := environment.AddUser(envtest.User{Name: "reader"}, nil)
		Expect(err).NotTo(HaveOccurred())
		reader, err := client.New(user.Config(), client.Options{})
		Expect(err).NotTo(HaveOccurred())

		Expect(reader.List(ctx, &corev1.SecretList{})).To(MatchError(apierrors.IsForbidden, "IsForbidden"))
	})
})
