package agent

import (
	"context"
	"errors"
	"net"
	"strings"
	"testing"

	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/internal/testutil/freeport"
)

// withoutDNS makes the lookup of every unknown host fail without any traffic.
func withoutDNS(t *testing.T) {
	system := net.DefaultResolver
	net.DefaultResolver = &net.Resolver{PreferGo: true, Dial: func(context.Context, string, string) (net.Conn, error) {
		return nil, errors.New("no name server")
	}}
	t.Cleanup(func() { net.DefaultResolver = system })
}

func TestMistypedAddressIsNotReportedAsInsecure(t *testing.T) {
	withoutDNS(t)
	for _, addr := range []string{"eth0", "30110", "tcp://127.0.0.1:1", "127.0.0.0/8", "127.0.0.1::1", `"127.0.0.1:1"`, "127.0.0.1,127.0.0.2", "lcoalhost"} {
		for flag, cfg := range map[string]cluster.Config{"--bind": {Name: "a", Bind: addr}, "--advertise": {Name: "a", Bind: ":0", Advertise: addr}} {
			if f := StartFault(cfg, cfg.Check()); f.Exit != 1 || !strings.Contains(f.Message, flag) || strings.Contains(f.Message, "insecure") {
				t.Errorf("%s %s: got exit code %d, %v; want a usage error about the flag", flag, addr, f.Exit, f)
			}
		}
	}
	_, err := Dial(t.Context(), TemporaryConfig{Seeds: []string{"lcoalhost"}})
	if err == nil || !strings.Contains(err.Error(), "lookup lcoalhost") || strings.Contains(err.Error(), "insecure") {
		t.Errorf("misspelt seed: got %v, want a lookup error", err)
	}
	if bind, _, err := localAddr(t.Context(), []string{"lcoalhost", freeport.Addr(t)}); bind != "127.0.0.1:0" {
		t.Errorf("with a second seed on loopback the node binds to %q: %v", bind, err)
	}
}

func TestNodeOutsideLoopbackNeedsAnIdentity(t *testing.T) {
	for want, cfg := range map[string]cluster.Config{
		"parley init a --bind [::]:1":        {Name: "a", Bind: "[::]:1"},
		"parley init a --advertise 10.0.0.4": {Name: "a", Bind: "127.0.0.1", Advertise: "10.0.0.4"},
		"use an --identity":                  {Name: "a", Observer: true, Bind: "0.0.0.0:0"},
	} {
		if f := StartFault(cfg, cfg.Check()); f.Exit != 8 || !strings.Contains(f.Message, want) {
			t.Errorf("exit code %d, %v; want %s", f.Exit, f, want)
		}
	}
	unnamed := cluster.Config{Name: "a", Bind: ":0", Insecure: true}
	if f := StartFault(unnamed, unnamed.Check()); f.Exit != 1 || !strings.Contains(f.Message, "--cluster: an insecure node") {
		t.Errorf("--insecure without --cluster: exit code %d, %v", f.Exit, f)
	}
	if err := (cluster.Config{Name: "a", Bind: "[::1]:0", Advertise: "::1"}).Check(); err != nil {
		t.Error(err)
	}
}
