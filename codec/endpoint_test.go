package codec

import (
	"errors"
	"net/url"
	"strings"
	"testing"
	"unicode"

	"github.com/parley-mesh/parley/internal/protocol/valid"
	"github.com/parley-mesh/parley/internal/testutil/fuzzing"
)

var validEndpoints = []struct{ url, host, hostPort string }{
	{"tcp://10.0.0.5:41234", "10.0.0.5", "10.0.0.5:41234"},
	{"tls+tcp://[2001:db8::1]:1", "2001:db8::1", "[2001:db8::1]:1"},
	{"10.0.0.5:8080", "10.0.0.5", "10.0.0.5:8080"},
	{"[2001:db8::1]:8080", "2001:db8::1", "[2001:db8::1]:8080"},
	{"db.example.com:5432", "db.example.com", "db.example.com:5432"},
	{"http://10.0.0.5", "10.0.0.5", "10.0.0.5:80"},
	{"https://[2001:db8::1]/a:1", "2001:db8::1", "[2001:db8::1]:443"},
	{"https://API.example.com.:8443/v1/@me?a=b%20c#d", "API.example.com.", "API.example.com.:8443"},
	{"wss://host?next=http://other:1", "host", "host:443"},
	{"grpc://10.0.0.5:9000", "10.0.0.5", "10.0.0.5:9000"},
	{"x-my.own+v2://10.0.0.5/", "10.0.0.5", "10.0.0.5"},
}

var invalidEndpoints = []struct{ url, reason string }{
	{"10.0.0.5", "is neither a port"},
	{"10.0.0.5:80/path", "is neither a port"},
	{"10.0.0.5:", "has no valid port"},
	{"http://10.0.0.5:0", "has no valid port"},
	{"http://10.0.0.5:65536", "has no valid port"},
	{"://10.0.0.5", "has no valid port"},
	{"1http://10.0.0.5", "has no valid lowercase scheme"},
	{"unix:///run/api.sock", "has no host"},
	{"http://:80", "has no host"},
	{"http://2001:db8::1:80", "brackets"},
	{"http://[10.0.0.5]", "brackets"},
	{"http://[host]", "neither an IP address nor a DNS name"},
	{"http://10.0.0.256", "neither an IP address nor a DNS name"},
	{"http://0x7f.1", "neither an IP address nor a DNS name"},
	{"http://a..b", "neither an IP address nor a DNS name"},
	{`http://a\b`, "neither an IP address nor a DNS name"},
	{"http://0.0.0.0", "unspecified"},
	{"http://[fe80::1]", "link-local"},
	{"udp://224.0.0.1:1", "multicast or broadcast"},
	{"http://host/%zz", "'%'"},
	{"http://host/a b", "at byte 13"},
	{"http://host/\x1b[2J", "at byte 12"},
	{"http://host/\u202e", "at byte 12"},
	{"http://user@host", "contains credentials"},
	{"http://host/" + strings.Repeat("a", valid.MaxURL), "140 bytes long"},
}

func TestEndpointHostAndPort(t *testing.T) {
	for _, row := range validEndpoints {
		if err := ValidEndpoint(row.url); err != nil {
			t.Error(err)
		}
		if e := (Endpoint{URL: row.url}); e.Host() != row.host || e.HostPort() != row.hostPort {
			t.Errorf("%s: got host %q and address %q, want %q and %q", row.url, e.Host(), e.HostPort(), row.host, row.hostPort)
		}
	}
}

func TestInvalidEndpoints(t *testing.T) {
	for _, row := range invalidEndpoints {
		bad, ok := errors.AsType[*NameError](ValidEndpoint(row.url))
		if !ok || !strings.Contains(bad.Reason, row.reason) {
			t.Errorf("%q: got %v, want a NameError whose reason contains %q", row.url, bad, row.reason)
		}
	}
}

func TestEndpointErrorHidesCredentials(t *testing.T) {
	for _, endpoint := range []string{
		"postgres://me:secret@host/db", "tcp://me:secret@10.0.0.5:1", "me:secret@host:1", "http://secret@host",
		"http://me:secret/+@host", "me:secret://@host", "http://me:secret@host/" + strings.Repeat("a", valid.MaxURL),
	} {
		if err := ValidEndpoint(endpoint); err == nil || strings.Contains(err.Error(), "secret") {
			t.Errorf("%s: got %v, want an error without the password", endpoint, err)
		}
	}
}

// Members validate the host that Host returns, but programs dial the host that net/url parses. The two must agree.
func FuzzEndpoint(f *testing.F) {
	for _, row := range validEndpoints {
		fuzzing.Add(f, []byte(row.url))
	}
	for _, row := range invalidEndpoints {
		fuzzing.Add(f, []byte(row.url))
	}
	f.Fuzz(func(t *testing.T, b []byte) {
		e := Endpoint{URL: string(b)}
		host, hostPort := e.Host(), e.HostPort()
		if err := ValidEndpoint(e.URL); err != nil {
			if !errors.As(err, new(*NameError)) || strings.ContainsFunc(err.Error(), unicode.IsControl) {
				t.Errorf("got %T %q, want a NameError without control characters", err, err)
			}
			return
		}
		if strings.ContainsFunc(e.URL, func(r rune) bool { return r <= ' ' || r > '~' }) {
			t.Errorf("%q was accepted although it contains a space, control or non-ASCII character", e.URL)
		}
		text := e.URL
		if !strings.Contains(text, "://") {
			text = "any://" + text
		}
		u, err := url.Parse(text)
		if err != nil || u.User != nil || u.Hostname() != host || u.Port() != "" && u.Host != hostPort {
			t.Errorf("%q has host %q and address %q; package url finds %#v, %v", e.URL, host, hostPort, u, err)
		}
	})
}
