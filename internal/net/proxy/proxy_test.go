package proxy

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/netip"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley/internal/net/sockerr"
	"github.com/parley-mesh/parley/internal/net/underlay"
	"github.com/parley-mesh/parley/internal/testutil/fuzzing"
	"github.com/parley-mesh/parley/internal/testutil/simnet"
)

const (
	proxyAt     = "10.9.0.1:3128"
	target      = "198.51.100.1:443"
	established = "HTTP/1.1 200 OK\r\n\r\n"
)

type fixture struct {
	*Proxy
	server   *simnet.Process
	requests atomic.Int64
}

// withProxy runs test with a proxy that closes each connection after responding. Lookups of any name but known.example
// block.
func withProxy(t *testing.T, answer func(*http.Request) string, test func(*testing.T, *fixture)) {
	synctest.Test(t, func(t *testing.T) {
		n := simnet.New(1)
		address, _ := Parse("ann:s3cret@" + proxyAt)
		lookup := func(ctx context.Context, _, host string) ([]netip.Addr, error) {
			if host == "known.example" {
				return []netip.Addr{netip.MustParseAddrPort(target).Addr()}, nil
			}
			<-ctx.Done()
			return nil, ctx.Err()
		}
		f := &fixture{
			Proxy:  New(address, nil, n.AddHost(netip.MustParsePrefix("10.9.0.10/24")).Start(), lookup),
			server: n.Start(netip.MustParseAddr("10.9.0.1")),
		}
		defer f.server.Kill()
		l, _ := f.server.Listen(proxyAt)
		go func() {
			for conn, err := l.Accept(); err == nil; conn, err = l.Accept() {
				if r, err := http.ReadRequest(bufio.NewReader(conn)); err == nil {
					f.requests.Add(1)
					_, _ = io.WriteString(conn, answer(r))
				}
				conn.Close()
			}
		}()
		test(t, f)
	})
}

func always(answer string) func(*http.Request) string {
	return func(*http.Request) string { return answer }
}

func (f *fixture) wantRead(t *testing.T, address, want string) {
	t.Helper()
	conn, err := f.Network().DialContext(t.Context(), address)
	if err != nil {
		t.Fatal(err)
	}
	if got, _ := io.ReadAll(conn.(*underlay.Spliced).Conn); string(got) != want {
		t.Errorf("read %q; want %q", got, want)
	}
}

func (f *fixture) wantError(t *testing.T, want string) {
	t.Helper()
	_, err := f.Network().DialContext(t.Context(), target)
	text := fmt.Sprintf("%v %#[1]v", err)
	if !errors.As(err, new(*Error)) || sockerr.Refused(err) || !strings.Contains(text, want) {
		t.Errorf("%v; want an error of the proxy with %q", err, want)
	}
	if strings.Contains(text, "s3cret") || strings.Contains(text, *f.address.basic) {
		t.Errorf("the password shows in %s", text)
	}
}

func TestConnectLeavesTheBareSocket(t *testing.T) {
	answer := func(r *http.Request) string {
		return "HTTP/1.1 100 Continue\n\n" + established + r.Method + " " + r.Host + " " + r.Header.Get("Proxy-Authorization")
	}
	withProxy(t, answer, func(t *testing.T, f *fixture) {
		f.wantRead(t, target, "CONNECT "+target+" Basic YW5uOnMzY3JldA==")
	})
}

func TestErrorsBlameTheProxyAndHideThePassword(t *testing.T) {
	for answer, want := range map[string]string{
		"HTTP/1.1 407 s3cret is wrong\r\n\r\n": "rejects the user name or password",
		"HTTP/1.0 403 Forbidden\r\n\r\n":       "only port 443",
		"HTTP/1.1 502 Bad Gateway\r\n\r\n":     "cannot reach",
		"HTTP/1.1 405 No\r\n\r\n":              "allows CONNECT",
		"SSH-2.0-OpenSSH\r\n":                  "not HTTP",
		strings.Repeat("x", 2*maxAnswer):       "not HTTP",
		"":                                     "did not respond",
	} {
		withProxy(t, always(answer), func(t *testing.T, f *fixture) { f.wantError(t, want) })
	}
	withProxy(t, nil, func(t *testing.T, f *fixture) {
		f.server.Kill()
		f.wantError(t, "cannot be reached")
		f.server.Host().Power(false)
		f.wantError(t, "cannot be reached")
	})
}

func TestRejectedPasswordCausesBackoff(t *testing.T) {
	withProxy(t, always("HTTP/1.1 407 No\r\n\r\n"), func(t *testing.T, f *fixture) {
		for range 10 {
			f.wantError(t, "407")
			time.Sleep(authBackoff / 5)
		}
		if got := f.requests.Load(); got != 2 {
			t.Errorf("%d requests; want 2", got)
		}
	})
}

func TestOwnNetworksGoDirect(t *testing.T) {
	withProxy(t, always(established), func(t *testing.T, f *fixture) {
		for _, address := range []string{"10.9.0.7:1", "127.0.0.1:1"} {
			if _, err := f.Network().DialContext(t.Context(), address); !sockerr.Refused(err) {
				t.Errorf("%s: %v; want its own refusal", address, err)
			}
		}
		local := netip.AddrPortFrom(f.Network().(underlay.Host).Addr(), 5000)
		if _, err := f.Network().(underlay.Machine).DialFrom(t.Context(), local, netip.MustParseAddrPort(target)); err != errOwnPort {
			t.Errorf("a dial from a fixed port: got %v, want errOwnPort", err)
		}
	})
}

func TestNamesReachTheProxy(t *testing.T) {
	onlyNames := func(r *http.Request) string {
		if r.Host == target {
			return "HTTP/1.1 403 Forbidden\r\n\r\n"
		}
		return established + r.Host
	}
	withProxy(t, onlyNames, func(t *testing.T, f *fixture) {
		for _, host := range []string{"known.example", "unknown.example"} {
			ips, _ := f.Lookup(t.Context(), "ip", host)
			f.wantRead(t, netip.AddrPortFrom(ips[0], 443).String(), host+":443")
			f.wantRead(t, host+":443", host+":443")
		}
		for _, address := range []string{"[100::1]:443", "two\r\nlines:443"} {
			if _, err := f.Network().DialContext(t.Context(), address); err == nil || errors.As(err, new(*Error)) {
				t.Errorf("%q has reached the proxy: %v", address, err)
			}
		}
	})
}

// addresses maps each input to its parsed address, or to "" if it is invalid.
var addresses = map[string]string{
	"proxy:3128":                     "proxy:3128",
	"http://proxy/":                  "proxy:80",
	"ann:s3cret@[::1]:8080":          "[::1]:8080",
	"http://ann:s3cret%2F@@proxy:81": "proxy:81",
	"proxy":                          "",
	"ann:s3cret":                     "",
	"http://ann:1#s3cret@proxy:1":    "",
	"http://ann:s3cret%@proxy:1":     "",
	"https://ann:s3cret@proxy:1":     "",
	"proxy:65536":                    "",
}

func TestParse(t *testing.T) {
	for text, want := range addresses {
		if a, err := Parse(text); a.String() != want || (err != nil) != (want == "") || strings.Contains(fmt.Sprint(err), "s3cret") {
			t.Errorf("%s: %v, %v; want %q", text, a, err, want)
		}
	}
}

func FuzzParse(f *testing.F) {
	fuzzing.Add(f, "http://ann:s3cret%2F@proxy:3128/")
	f.Fuzz(func(t *testing.T, text string) {
		if a, _ := Parse(text); strings.ContainsAny(a.String(), "@\r\n") {
			t.Errorf("%q prints as %q", text, a)
		}
	})
}

func FuzzReadStatus(f *testing.F) {
	fuzzing.Add(f, []byte("HTTP/1.1 100 Continue\r\nVia: x\r\n\r\n"+established+"rest"))
	f.Fuzz(func(t *testing.T, answer []byte) {
		r := bytes.NewReader(answer)
		status, err := readStatus(r)
		if read := answer[:len(answer)-r.Len()]; len(read) > maxAnswer || err == nil && (status < 200 || read[len(read)-1] != '\n') {
			t.Errorf("status %d after %q", status, read)
		}
	})
}
