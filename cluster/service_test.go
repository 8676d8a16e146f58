package cluster

import (
	"errors"
	"fmt"
	"io"
	"net"
	"reflect"
	"strings"
	"testing"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
)

func TestAdvertiseAnyURL(t *testing.T) {
	simulated(t, func(t *testing.T) {
		a, b := start(t, "node1"), start(t, "node2")
		join(t, b, a)
		for i, row := range []struct{ advertised, seen string }{
			{"http://0.0.0.0:8080", "http://127.0.0.1:8080"},
			{"https://[::]/v1?from=0.0.0.0", "https://127.0.0.1/v1?from=0.0.0.0"},
			{"grpc://127.0.0.1:9000", "grpc://127.0.0.1:9000"},
			{"0.0.0.0:5432", "127.0.0.1:5432"},
			{"[::]:5432", "127.0.0.1:5432"},
		} {
			// Each URL replaces a plain port, which is in the metadata in the first round.
			for _, step := range [][2]string{{fmt.Sprint(":", 1+i), fmt.Sprint("tcp://127.0.0.1:", 1+i)}, {row.advertised, row.seen}} {
				advertise(t, b, "api", step[0])
				testwait.For(t, "node1 sees "+step[1], func() bool {
					e, _ := a.Lookup("node2", "api")
					return e.URL == step[1]
				})
			}
		}
		for _, bad := range []string{"http://me:secret@0.0.0.0", "tcp://0.0.0.0:1/path", "http://0.0.0.0/\n", "http://[0.0.0.0]"} {
			if err := b.Advertise("api", bad); !errors.As(err, new(*codec.NameError)) || strings.Contains(err.Error(), "secret") {
				t.Errorf("%q: got %v, want a NameError that does not quote the password", bad, err)
			}
		}
	})
}

func TestDialServiceAcceptsEveryEndpointForm(t *testing.T) {
	a, b := start(t, "node1"), start(t, "node2")
	join(t, b, a)
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer ln.Close()
	go func() {
		for {
			conn, err := ln.Accept()
			if err != nil {
				return
			}
			_, _ = io.WriteString(conn, "hello")
			conn.Close()
		}
	}()
	for i, form := range []string{":%d", "0.0.0.0:%d", "grpc://0.0.0.0:%d", "http://0.0.0.0:%d/api?v=1"} {
		service := fmt.Sprint("s", i)
		advertise(t, b, service, fmt.Sprintf(form, ln.Addr().(*net.TCPAddr).Port))
		if err := a.WaitForNode(testContext(t), "node2", service); err != nil {
			t.Fatal(err)
		}
		conn, err := a.DialService(testContext(t), "node2", service)
		if err != nil {
			t.Errorf("%s: %v", form, err)
			continue
		}
		if got, err := io.ReadAll(conn); string(got) != "hello" {
			t.Errorf("%s: read %q, %v; want hello", form, got, err)
		}
		conn.Close()
	}
}

func TestOffersAtOtherHostsNeedPermission(t *testing.T) {
	simulated(t, func(t *testing.T) {
		a := start(t, "node1", func(c *Config) {
			c.Endpoints = nil
			c.EndpointDomains = []string{"Example.com"}
		})
		b := start(t, "node2")
		join(t, b, a)
		allowed := map[string]bool{
			"https://example.com":            true,
			"https://API.example.com./v1":    true,
			"db.example.com:5432":            true,
			"https://badexample.com":         false,
			"https://example.com.test":       false,
			"https://other.test/example.com": false,
			"localhost:80":                   false,
			"10.9.8.7:80":                    false,
			"http://10.9.8.7/127.0.0.1":      false,
		}
		endpoints := make(map[string]string)
		for endpoint := range allowed {
			service := fmt.Sprint("s", len(endpoints))
			endpoints[service] = endpoint
			advertise(t, b, service, endpoint)
		}
		advertise(t, b, "last", "http://0.0.0.0")
		if err := a.WaitForNode(testContext(t), "node2", "last"); err != nil {
			t.Fatal(err)
		}
		seen := make(map[string]bool)
		for service, endpoint := range endpoints {
			_, err := a.Lookup("node2", service)
			seen[endpoint] = err == nil
			if err != nil && !strings.Contains(err.Error(), "EndpointDomains") {
				t.Errorf("%s: got %v, want an error that mentions EndpointDomains", endpoint, err)
			}
			if _, err := b.Lookup("node2", service); err != nil {
				t.Errorf("node2 does not see its own %s: %v", endpoint, err)
			}
		}
		if !reflect.DeepEqual(seen, allowed) {
			t.Errorf("node1 sees %v, want %v", seen, allowed)
		}
	})
}

func TestEndpointDomainsAreNames(t *testing.T) {
	for _, bad := range []string{"", ".", "*.example.com", "10.0.0.1", "10.0.0.0/8", "[::1]", "example.com:80", "https://example.com"} {
		cfg := Config{Name: "node1", EndpointDomains: []string{bad}}
		if err, ok := errors.AsType[*ConfigError](cfg.Check()); !ok || err.Field != "EndpointDomains" {
			t.Errorf("%q: got %v, want a ConfigError for EndpointDomains", bad, err)
		}
	}
}
