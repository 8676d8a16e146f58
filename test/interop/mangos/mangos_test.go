//go:build integration

// Package mangos_test runs mangos' own tests on our transport.
//
// It copies the mangos module, replaces transport/tcp and transport/tlstcp with our transport, and switches the
// inproc tests to tcp. The tests of mangos' protocols, devices and sockets then also run over our transport. They are
// otherwise unchanged.
//
// Our roles cannot be tested this way, because mangos' protocol tests open mangos sockets.
package mangos_test

import (
	"bytes"
	"encoding/json"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/parley-mesh/parley/internal/testutil/testwait"
)

const module = "go.nanomsg.org/mangos/v3"

// packages lists the mangos packages whose tests can use a transport. It omits macat and the transports that we do
// not replace.
var packages = []string{"./internal/...", "./protocol/...", "./test", "./transport/tcp", "./transport/tlstcp"}

// whiteBoxTests matches tests that access fields of mangos' transport, which ours does not have.
var whiteBoxTests = regexp.MustCompile(`(?ms)^func Test\w*(ResolverChange|AcceptAbort)\(.*?^}\n`)

// These are the reasons for which a mangos test is allowed to fail.
const (
	ofInproc  = "it counts on inproc: mangos' own tcp fails it, too"
	ofSystem  = "the system may let one listen on 255.255.255.255: mangos' own tcp fails it there, too"
	errorText = "it wants mangos.ErrBadProto by its text; ours says which protocol the peer speaks, and is sp.ErrHandshake"
)

var known = map[string]string{
	"internal/test TestDialerConnectRefused":             ofInproc,
	"protocol/rep TestRepCloseContextSend":               ofInproc,
	"protocol/req TestReqSendNoPeerDisconnect":           ofInproc,
	"protocol/respondent TestRespondentSendBackPressure": ofInproc,
	"protocol/respondent TestRespondentCloseContextSend": ofInproc,
	"protocol/xpush TestXPushFairShare":                  ofInproc,
	"protocol/xrespondent TestXRespondentSendTimeout":    ofInproc,
	"transport/tcp TestTcpBroadcastIP":                   ofSystem,
	"transport/tlstcp TestTlsTcpBroadcastIP":             ofSystem,
	"transport/tcp TestTcpHandshake":                     errorText,
	"transport/tlstcp TestTlsTcpHandshake":               errorText,
}

func TestMangos(t *testing.T) {
	testwait.External(t, "takes most of a minute and ten thousand connections")
	dir := prepare(t)
	passed, failed := run(t, dir, append([]string{"-timeout", "2m", "-p", "1"}, packages...)...)
	if passed < 400 {
		t.Errorf("got %d passing tests, want at least 400", passed)
	}
	for _, name := range slices.Sorted(maps.Keys(failed)) {
		if reason, ok := known[name]; ok {
			t.Logf("%s failed as expected: %s", name, reason)
			continue
		}
		// Retry, because many of these tests have timeouts of a few milliseconds.
		pkg, test, _ := strings.Cut(name, " ")
		if _, again := run(t, dir, "-timeout", "1m", "-run", "^"+test+"$", "./"+pkg); len(again) > 0 {
			t.Errorf("%s failed twice:\n%s", name, failed[name])
		}
	}
	t.Logf("%d of mangos' tests passed on our transport, %d failed", passed, len(failed))
}

// prepare copies mangos into a workspace with our module and installs our transport.
func prepare(t *testing.T) string {
	source := strings.TrimSpace(command(t, ".", "go", "list", "-m", "-f", "{{.Dir}}", module))
	root := strings.TrimSpace(command(t, ".", "go", "list", "-m", "-f", "{{.Dir}}"))
	work := t.TempDir()
	dir := filepath.Join(work, "mangos")
	if err := os.CopyFS(dir, os.DirFS(source)); err != nil {
		t.Fatal(err)
	}
	write(t, filepath.Join(work, "go.work"), fmt.Appendf(nil, "go 1.27.0\n\nuse (\n\t./mangos\n\t%s\n)\n", root))

	shim := read(t, "testdata/transport.go")
	write(t, filepath.Join(dir, "transport/tcp/tcp.go"), shim)
	shim = replace(t, shim, "package tcp", "package tlstcp")
	shim = replace(t, shim, `scheme = "tcp"`, `scheme = "tls+tcp"`)
	write(t, filepath.Join(dir, "transport/tlstcp/tlstcp.go"), shim)

	edit := func(file string, change func([]byte) []byte) {
		path := filepath.Join(dir, file)
		write(t, path, change(read(t, path)))
	}
	for _, file := range []string{"transport/tcp/tcp_test.go", "transport/tlstcp/tlstcp_test.go"} {
		edit(file, func(b []byte) []byte { return whiteBoxTests.ReplaceAll(b, nil) })
	}
	edit("transport/tlstcp/tlstcp_test.go", func(b []byte) []byte { return replace(t, b, "\t\"time\"\n", "") })
	for _, file := range []string{"internal/test/addrs.go", "test/common_test.go"} {
		edit(file, func(b []byte) []byte { return replace(t, b, "inproc://test_%d", "tcp://127.0.0.1:%d") })
	}
	// Use ports below the ephemeral range.
	edit("internal/test/addrs.go", func(b []byte) []byte { return replace(t, b, "%20000 + 20000", "%10000 + 20000") })
	edit("test/common_test.go", func(b []byte) []byte { return replace(t, b, "%20000 + 20000", "%10000 + 20000") })
	edit("test/scale_test.go", func(b []byte) []byte { return replace(t, b, "inproc://atscale", "tcp://127.0.0.1:19999") })
	tests, err := filepath.Glob(filepath.Join(dir, "*/*/*_test.go"))
	if err != nil {
		t.Fatal(err)
	}
	for _, file := range append(tests, filepath.Join(dir, "test/scale_test.go")) {
		if rel, _ := filepath.Rel(dir, file); !strings.HasPrefix(rel, "transport") {
			edit(rel, func(b []byte) []byte {
				return bytes.ReplaceAll(b, []byte(`transport/inproc"`), []byte(`transport/tcp"`))
			})
		}
	}
	return dir
}

// run runs tests in dir and returns the number that passed and the output of those that failed.
func run(t *testing.T, dir string, args ...string) (passed int, failed map[string]string) {
	cmd := exec.CommandContext(t.Context(), "go", append([]string{"test", "-count=1", "-json"}, args...)...)
	cmd.Dir = dir
	cmd.Env = append(os.Environ(), "GOFLAGS=", "GOWORK="+filepath.Join(filepath.Dir(dir), "go.work"))
	var stderr bytes.Buffer
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	if _, ended := err.(*exec.ExitError); err != nil && !ended {
		t.Fatal(err)
	}
	failed = make(map[string]string)
	output := make(map[string]string)
	for events := json.NewDecoder(bytes.NewReader(out)); events.More(); {
		var e struct{ Action, Package, Test, Output string }
		if err := events.Decode(&e); err != nil {
			t.Fatalf("go test -json: %v\n%s", err, out)
		}
		name := strings.TrimPrefix(e.Package, module+"/") + " " + e.Test
		switch {
		case e.Action == "build-fail":
			t.Fatalf("go test does not build:\n%s", out)
		case e.Action == "output":
			output[name] += e.Output
		case e.Test == "":
		case e.Action == "pass":
			passed++
		case e.Action == "fail":
			failed[name] = output[name]
		}
	}
	if err != nil && len(failed) == 0 {
		t.Fatalf("go test: %v\n%s%s", err, stderr.Bytes(), out)
	}
	return passed, failed
}

func command(t *testing.T, dir, name string, args ...string) string {
	cmd := exec.CommandContext(t.Context(), name, args...)
	cmd.Dir = dir
	out, err := cmd.Output()
	if err != nil {
		t.Fatalf("%s %q: %v", name, args, err)
	}
	return string(out)
}

// replace is like bytes.ReplaceAll but fails the test if from is missing.
func replace(t *testing.T, b []byte, from, to string) []byte {
	t.Helper()
	if !bytes.Contains(b, []byte(from)) {
		t.Fatalf("%q is no longer in the source", from)
	}
	return bytes.ReplaceAll(b, []byte(from), []byte(to))
}

func read(t *testing.T, path string) []byte {
	t.Helper()
	b, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	return b
}

func write(t *testing.T, path string, b []byte) {
	t.Helper()
	if err := os.WriteFile(path, b, 0o666); err != nil {
		t.Fatal(err)
	}
}
