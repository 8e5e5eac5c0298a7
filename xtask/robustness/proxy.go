package main

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"io"
	"net"
	"os"
	"strings"
	"time"
)

const dialMax = 2 * time.Second

// plaintextEndpoints returns a loopback address for each member, which forwards to it over TLS. The clients of etcd's
// robustness tests cannot use TLS, and the members of a chaos run require it.
func plaintextEndpoints(urls []string) ([]string, error) {
	config, err := clientConfig()
	if err != nil {
		return nil, err
	}

	var endpoints []string
	for _, url := range urls {
		listener, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			return nil, err
		}
		go serve(listener, strings.TrimPrefix(url, "https://"), config)
		endpoints = append(endpoints, listener.Addr().String())
	}
	return endpoints, nil
}

func clientConfig() (*tls.Config, error) {
	certificate, err := tls.LoadX509KeyPair(os.Getenv("XEBEC_CHAOS_CERT"), os.Getenv("XEBEC_CHAOS_KEY"))
	if err != nil {
		return nil, err
	}
	bundle, err := os.ReadFile(os.Getenv("XEBEC_CHAOS_CACERT"))
	if err != nil {
		return nil, err
	}

	roots := x509.NewCertPool()
	if !roots.AppendCertsFromPEM(bundle) {
		return nil, errors.New("XEBEC_CHAOS_CACERT has no certificate")
	}
	return &tls.Config{Certificates: []tls.Certificate{certificate}, RootCAs: roots, NextProtos: []string{"h2"}}, nil
}

func serve(listener net.Listener, member string, config *tls.Config) {
	for {
		client, err := listener.Accept()
		if err != nil {
			return
		}
		go forward(client, member, config)
	}
}

// forward passes every failure on as a closed connection, which is all that a client would learn of it.
func forward(client net.Conn, member string, config *tls.Config) {
	defer client.Close()
	server, err := tls.DialWithDialer(&net.Dialer{Timeout: dialMax}, "tcp", member, config)
	if err != nil {
		return
	}

	go func() {
		defer server.Close()
		io.Copy(server, client)
	}()
	io.Copy(client, server)
}
