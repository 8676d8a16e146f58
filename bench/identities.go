package main

import (
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/parley-mesh/parley/bench/internal/rig"
	"github.com/parley-mesh/parley/identity"
)

// secured is what follows the name of a peer whose processes prove to each other who they
// are, by TLS 1.3 with certificates on both sides. All such peers have the same certificates and
// the same checks of them.
const secured = "-tls"

// issueIdentities makes an identity for each role and for each node of a cluster, in the
// directory where loadIdentity finds them.
func issueIdentities() error {
	names := []string{"help", "receive", "send", "receiver", "sender"}
	for i := range firstCluster - 2 {
		names = append(names, furtherNode(i))
	}
	return rig.IssueIdentities(identityDir(""), names...)
}

// identityDir is within the run's own directory: see build.
func identityDir(name string) string { return filepath.Join(os.TempDir(), "identities", name) }

// loadIdentity is who a process of a secured peer is, and nil of another.
func loadIdentity(peer, role string) (*identity.Identity, error) {
	if !strings.HasSuffix(peer, secured) {
		return nil, nil
	}
	return identity.Load(identityDir(role))
}

// identities shows what identities cost our own peers.
func (b *bench) identities(w io.Writer) {
	var columns []column
	for _, open := range []string{"sp", "unicast"} {
		of := func(k key, peer string, f func(sample) float64) []float64 {
			if k.test == "first" && strings.HasPrefix(peer, "unicast") {
				k.nodes = firstCluster
			}
			k.peer = peer
			return b.values(k, f)
		}
		than := func(head, peer string, f func(key) func(sample) float64) column {
			return column{head, func(k key) string {
				return short(median(ratios(of(k, open+secured, f(k)), of(k, peer, f(k)))))
			}}
		}
		columns = append(columns,
			column{titles[open], func(k key) string { return short(median(measured(of(k, open+secured, figure(k))))) }},
			than("× open", open, figure),
			than("CPU × open", open, func(key) func(sample) float64 { return cpu }),
			than("× raw TLS", "raw"+secured, figure),
			than("× NATS", "nats"+secured, figure))
	}
	var rows []key
	for _, k := range b.plan() {
		if k = (key{test: k.test, size: k.size, nodes: 2}); b.samples[key{k.test, k.size, "sp" + secured, 2}] != nil && !slices.Contains(rows, k) {
			rows = append(rows, k)
		}
	}
	if len(rows) == 0 {
		return
	}
	fmt.Fprint(w, "\n## What identity costs\n\nBoth with Identity: µs (p50) of round trips and first messages, and requests or messages a second of\n"+
		"many and oneway; × open beside the same without, × raw TLS beside crypto/tls alone, and × NATS beside NATS core with mutual TLS.\n")
	b.table(w, "test", func(k key) string { return k.test + ", " + bytesOf(k.size) }, columns, rows)
}

// figure is what a test is about.
func figure(k key) func(sample) float64 {
	if k.test == "many" || k.test == "oneway" {
		return rate
	}
	return p50
}
