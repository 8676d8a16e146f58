package main

import (
	"context"
	"crypto/tls"
	"encoding/json"
	"io"
	"log/slog"
	"net"
	"os"
	"os/exec"
	"path/filepath"

	"github.com/parley-mesh/parley"
)

const (
	anyPort  = "127.0.0.1:0"
	listener = "bench"
)

// addresses are those of the server's bare listeners and of its two nodes.
type addresses struct{ TCP, TLS, PlainNode, SecuredNode string }

// startNode starts a node that runs until the process ends.
func startNode(cfg parley.Config) *parley.Node {
	cfg.Bind = anyPort
	cfg.Logger = slog.New(slog.NewTextHandler(os.Stderr, &slog.HandlerOptions{Level: slog.LevelError}))
	node := must(parley.Start(cfg))
	check(node.Join(context.Background()))
	return node
}

// tlsOf returns the settings that the connections of node have.
func tlsOf(node *parley.Node) *tls.Config {
	config := node.Cluster.Identity().TLS()
	config.DynamicRecordSizingDisabled = true
	return config
}

// listenBare listens as the gossip port does, without Multipath TCP.
func listenBare() net.Listener {
	var config net.ListenConfig
	config.SetMultipathTCP(false)
	return must(config.Listen(context.Background(), "tcp", anyPort))
}

// spawnServer runs runServer in another process.
func spawnServer(dir string) (server addresses, stop func()) {
	cmd := exec.Command(must(os.Executable()), "server", dir)
	cmd.Stderr = os.Stderr
	stdin, stdout := must(cmd.StdinPipe()), must(cmd.StdoutPipe())
	check(cmd.Start())
	check(json.NewDecoder(stdout).Decode(&server))
	return server, func() {
		check(stdin.Close())
		check(cmd.Wait())
	}
}

// runServer prints its addresses, and serves until its standard input ends.
func runServer(dir string) {
	plain := startNode(parley.Config{Name: "server"})
	secured := startNode(parley.Config{Identity: filepath.Join(dir, "server")})
	bareTCP := listenBare()
	bareTLS := tls.NewListener(listenBare(), tlsOf(secured))
	for _, ln := range []net.Listener{bareTCP, bareTLS, must(plain.Listen(listener)), must(secured.Listen(listener))} {
		go func() {
			for {
				go answer(must(ln.Accept()))
			}
		}()
	}
	check(json.NewEncoder(os.Stdout).Encode(addresses{
		TCP:         bareTCP.Addr().String(),
		TLS:         bareTLS.Addr().String(),
		PlainNode:   plain.Addr(),
		SecuredNode: secured.Addr(),
	}))
	must(io.Copy(io.Discard, os.Stdin))
}

// connectTo joins the server's nodes, and returns what is compared.
func connectTo(server addresses, dir string) []pair {
	plain := startNode(parley.Config{Name: "dialer", Seeds: []string{server.PlainNode}})
	secured := startNode(parley.Config{Identity: filepath.Join(dir, "dialer"), Seeds: []string{server.SecuredNode}})
	through := func(node *parley.Node) dialer {
		check(node.Cluster.WaitForNode(context.Background(), "server"))
		return func() (net.Conn, error) { return node.Dial(context.Background(), "server", listener) }
	}
	config := tlsOf(secured)
	return []pair{
		{
			name:   "with identities, beside `crypto/tls`",
			parley: through(secured),
			bare:   func() (net.Conn, error) { return tls.Dial("tcp", server.TLS, config) },
		},
		{
			name:   "plain, beside TCP",
			parley: through(plain),
			bare:   func() (net.Conn, error) { return net.Dial("tcp", server.TCP) },
		},
	}
}
