package main

import (
	"crypto/tls"
	"fmt"
	"path/filepath"

	"github.com/parley-mesh/parley/bench/internal/rig"
	"github.com/parley-mesh/parley/identity"
)

const brokerName = "broker"

func callerName(i int) string { return fmt.Sprint("caller", i) }

func replicaName(i int) string { return fmt.Sprint("replica", i) }

func issueIdentities(dir string) {
	const mostCallers = 10
	names := []string{brokerName}
	for i := range mostCallers {
		names = append(names, callerName(i))
	}
	for i := range replicas {
		names = append(names, replicaName(i))
	}
	rig.Check(rig.IssueIdentities(dir, names...))
}

// loadTLS returns a mutual TLS configuration with the certificate and verification of the named Parley node.
func loadTLS(dir, name string) *tls.Config {
	return rig.Must(identity.Load(filepath.Join(dir, name))).TLS()
}
