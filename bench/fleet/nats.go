package main

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"net"
	"strings"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/parley-mesh/parley/bench/internal/rig"
)

const (
	natsClientAddr = "127.0.0.1:4222"
	natsRoutePort  = ":6222"
	natsLeafPort   = ":7422"
)

// natsFleet is a cluster of three NATS servers, and leaf nodes that connect to one of them with mutual TLS.
type natsFleet struct {
	t       *trial
	tls     string // settings for both ends
	clients map[*node]*nats.Conn
}

func newNATSFleet(t *trial) *natsFleet {
	template := &x509.Certificate{NotAfter: time.Now().Add(24 * time.Hour)}
	for _, s := range t.servers {
		template.IPAddresses = append(template.IPAddresses, net.ParseIP(s.host.Addr))
	}
	key := rig.Must(ecdsa.GenerateKey(elliptic.P256(), rand.Reader))
	save := func(name, kind string, der []byte) string {
		return t.rig.Save(name, string(pem.EncodeToMemory(&pem.Block{Type: kind, Bytes: der})))
	}
	certFile := save("nats.crt", "CERTIFICATE", rig.Must(x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)))
	keyFile := save("nats.key", "PRIVATE KEY", rig.Must(x509.MarshalPKCS8PrivateKey(key)))
	settings := fmt.Sprintf("cert_file: %q, key_file: %q, ca_file: %q, timeout: 20", certFile, keyFile, certFile)
	return &natsFleet{t: t, tls: settings, clients: make(map[*node]*nats.Conn)}
}

func (f *natsFleet) startServers() {
	seed := f.t.servers[0]
	for _, s := range f.t.servers {
		settings := rig.NATSCluster(s.host.Addr+natsRoutePort, seed.host.Addr+natsRoutePort) +
			fmt.Sprintf("leafnodes { listen: %q, isolate_leafnode_interest: true, tls { %s, verify: true } }", s.host.Addr+natsLeafPort, f.tls)
		s.start(f.t.rig, f.t.rig.NATSCommand(natsClientAddr, settings))
		s.process.AwaitOutput("Server is ready")
		if s != seed {
			s.process.AwaitOutput("Route connection created")
		}
	}
	f.connect(seed)
	f.collect(seed, "readings.*")
}

func (f *natsFleet) launch(device *node) {
	var urls []string
	for _, s := range f.t.servers {
		urls = append(urls, fmt.Sprintf("%q", "tls://"+s.host.Addr+natsLeafPort))
	}
	settings := fmt.Sprintf("leafnodes { remotes: [{urls: [%s], tls { %s }}] }", strings.Join(urls, ", "), f.tls)
	device.start(f.t.rig, f.t.rig.NATSCommand(natsClientAddr, settings))
}

func (f *natsFleet) isReady(device *node) bool {
	output := device.process.Output()
	return strings.Contains(output, "Server is ready") && strings.Contains(output, "Leafnode connection created")
}

// hostDialer dials within a host, so that the bytes of a client do not count as the host's traffic.
type hostDialer struct{ host rig.Host }

func (d hostDialer) Dial(network, addr string) (conn net.Conn, err error) {
	d.host.Do(func() { conn, err = net.Dial(network, addr) })
	return conn, err
}

func (f *natsFleet) connect(n *node) *nats.Conn {
	f.clients[n] = rig.Must(nats.Connect(natsClientAddr, nats.SetCustomDialer(hostDialer{n.host}), nats.NoReconnect(), nats.Timeout(f.t.timeout)))
	return f.clients[n]
}

func (f *natsFleet) collect(server *node, subject string) {
	rig.Must(f.clients[server].Subscribe(subject, func(m *nats.Msg) { f.t.arrivals.add(m.Subject) }))
	rig.Check(f.clients[server].Flush())
}

func (f *natsFleet) attach(device *node) {
	c := f.connect(device)
	for _, prefix := range []string{"config", handlerTopic} {
		rig.Must(c.Subscribe(prefix+"."+device.name, func(*nats.Msg) {}))
	}
	rig.Check(c.Flush())
}

func (f *natsFleet) detach(n *node) {
	f.clients[n].Close()
	delete(f.clients, n)
}

func (f *natsFleet) startCollector() *node {
	f.collect(f.t.servers[0], "fleet.*")
	time.Sleep(time.Second) // NATS does not report when the leaf nodes know a subscription
	return f.t.servers[0]
}

func (f *natsFleet) publish(device *node, prefix string) error {
	return f.clients[device].Publish(prefix+"."+device.name, reading)
}

// idleConnections counts the connection to a server, and both ends of the client's.
func (f *natsFleet) idleConnections() int64 { return 3 }

func (f *natsFleet) close() {
	for n := range f.clients {
		f.detach(n)
	}
}
