// Command socket-proxy stands in for the proxy mode of the CSI hostpath plugin, through which the specs of dynamic resource
// allocation serve a plugin's socket on a node from the test process.
//
// It pairs each connection to the Unix socket with the next connection to the TCP port, and copies between them.
package main

import (
	"flag"
	"io"
	"log"
	"net"
	"os"
	"strings"
)

func main() {
	socket := flag.String("endpoint", "", "path of the Unix socket")
	address := flag.String("proxy-endpoint", "", "TCP address, as tcp://:PORT")
	flag.Int("v", 0, "verbosity; only errors are logged")
	flag.Parse()

	// The port first: a second proxy must fail before it removes the socket of the first.
	specs, err := net.Listen("tcp", strings.TrimPrefix(*address, "tcp://"))
	check(err)
	check(os.RemoveAll(*socket))
	kubelet, err := net.Listen("unix", *socket)
	check(err)

	for {
		client, err := kubelet.Accept()
		check(err)
		server, err := specs.Accept()
		check(err)

		go forward(client, server)
		go forward(server, client)
	}
}

func forward(from, to net.Conn) {
	defer to.Close()

	if _, err := io.Copy(to, from); err != nil {
		log.Print(err)
	}
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
