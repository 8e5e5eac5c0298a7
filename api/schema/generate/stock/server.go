// Package stock asks the stock API server for its feature gates and resources in each release that it emulates.
//
// The servers listen on the loopback address, accept only a random token, and end before Releases returns.
package stock

import (
	"crypto/rand"
	"crypto/rsa"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"time"

	"xebec.io/api/schema/generate/review"
)

const (
	startMax   = 3 * time.Minute
	requestMax = 30 * time.Second
	poll       = 250 * time.Millisecond
)

// Programs are the paths of the stock programs.
type Programs struct {
	Etcd, APIServer string
}

// Releases returns the releases from 1.oldest to 1.newest. After a failure, the servers' logs stay in a temporary directory.
func (p Programs) Releases(oldest, newest int) ([]review.Release, error) {
	dir, err := os.MkdirTemp("", "kubernetes-release-")
	if err != nil {
		return nil, err
	}

	var releases []review.Release
	for minor := oldest; minor <= newest; minor++ {
		release, err := p.release(minor, filepath.Join(dir, fmt.Sprint(minor)))
		if err != nil {
			return nil, fmt.Errorf("failed to ask the stock API server at 1.%d: %w; its log is below %s", minor, err, dir)
		}
		releases = append(releases, release)
	}
	return releases, os.RemoveAll(dir)
}

func (p Programs) release(minor int, dir string) (review.Release, error) {
	token := rand.Text()
	if err := writeCredentials(dir, token); err != nil {
		return review.Release{}, err
	}
	ports, err := freePorts(3)
	if err != nil {
		return review.Release{}, err
	}

	store := "http://127.0.0.1:" + ports[0]
	peer := "http://127.0.0.1:" + ports[1]
	etcd, err := start(dir, p.Etcd, "--data-dir=data", "--unsafe-no-fsync",
		"--listen-client-urls="+store, "--advertise-client-urls="+store,
		"--listen-peer-urls="+peer, "--initial-advertise-peer-urls="+peer, "--initial-cluster=default="+peer)
	if err != nil {
		return review.Release{}, err
	}
	defer etcd.stop()

	apiserver, err := start(dir, p.APIServer, fmt.Sprintf("--emulated-version=1.%d", minor), "--etcd-servers="+store,
		"--bind-address=127.0.0.1", "--advertise-address=127.0.0.1", "--secure-port="+ports[2], "--cert-dir=.",
		"--endpoint-reconciler-type=none", "--service-cluster-ip-range=10.96.0.0/24", "--token-auth-file=tokens.csv",
		"--service-account-issuer=https://kubernetes.default.svc",
		"--service-account-key-file=sa.key", "--service-account-signing-key-file=sa.key")
	if err != nil {
		return review.Release{}, err
	}
	defer apiserver.stop()

	api := client{url: "https://127.0.0.1:" + ports[2], token: token, certificate: filepath.Join(dir, "apiserver.crt")}
	if err := api.waitUntilReady(apiserver); err != nil {
		return review.Release{}, err
	}
	return api.release(minor)
}

func writeCredentials(dir, token string) error {
	key, err := rsa.GenerateKey(rand.Reader, 2048)
	if err != nil {
		return err
	}
	encoded := pem.EncodeToMemory(&pem.Block{Type: "RSA PRIVATE KEY", Bytes: x509.MarshalPKCS1PrivateKey(key)})

	return errors.Join(
		os.Mkdir(dir, 0o700),
		os.WriteFile(filepath.Join(dir, "sa.key"), encoded, 0o600),
		os.WriteFile(filepath.Join(dir, "tokens.csv"), []byte(token+",generate,generate\n"), 0o600),
	)
}

func freePorts(count int) ([]string, error) {
	var ports []string
	for range count {
		listener, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			return nil, err
		}
		// Open until all are chosen, so that they differ.
		defer listener.Close()
		ports = append(ports, fmt.Sprint(listener.Addr().(*net.TCPAddr).Port))
	}
	return ports, nil
}

type process struct {
	command *exec.Cmd
	exited  chan struct{}
}

// start runs a program in dir, with its log there.
func start(dir, program string, args ...string) (process, error) {
	log, err := os.Create(filepath.Join(dir, filepath.Base(program)+".log"))
	if err != nil {
		return process{}, err
	}
	defer log.Close()

	started := process{command: exec.Command(program, args...), exited: make(chan struct{})}
	started.command.Dir = dir
	started.command.Stderr = log
	// Both programs take settings and gates from variables, and the answers must be the defaults.
	started.command.Env = []string{}
	if err := started.command.Start(); err != nil {
		return process{}, err
	}

	go func() {
		_ = started.command.Wait() // ProcessState has the result.
		close(started.exited)
	}()
	return started, nil
}

func (p process) stop() {
	_ = p.command.Process.Kill() // It may have exited.
	<-p.exited
}

type client struct {
	url, token string
	// The path of the certificate that the server makes for itself.
	certificate string
}

func (c client) waitUntilReady(server process) error {
	deadline := time.After(startMax)
	for {
		_, err := c.get("/readyz")
		if err == nil {
			return nil
		}

		select {
		case <-server.exited:
			return fmt.Errorf("it exited (%v)", server.command.ProcessState)
		case <-deadline:
			return fmt.Errorf("it is not ready after %v: %w", startMax, err)
		case <-time.After(poll):
		}
	}
}

func (c client) get(path string) ([]byte, error) {
	certificate, err := os.ReadFile(c.certificate)
	if err != nil {
		return nil, err
	}
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(certificate)
	transport := &http.Transport{TLSClientConfig: &tls.Config{RootCAs: roots}, DisableKeepAlives: true}

	request, err := http.NewRequest(http.MethodGet, c.url+path, nil)
	if err != nil {
		return nil, err
	}
	request.Header.Set("Authorization", "Bearer "+c.token)
	response, err := (&http.Client{Transport: transport, Timeout: requestMax}).Do(request)
	if err != nil {
		return nil, err
	}
	defer response.Body.Close()

	if response.StatusCode != http.StatusOK {
		return nil, fmt.Errorf("GET %s: %s", path, response.Status)
	}
	return io.ReadAll(response.Body)
}
