//go:build linux

package admin_test

import (
	"bufio"
	"fmt"
	"io"
	"net"
	"net/http"
	"path/filepath"
	"testing"
	"time"

	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/control/socket"
	"github.com/parley-mesh/parley/internal/control/socket/sockettest"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
)

// startPassing makes the agent pass a connection's descriptor. It returns the control connection and the remote end
// of the passed connection.
func startPassing(t *testing.T, route string) (control *net.UnixConn, far net.Conn) {
	t.Helper()
	path := filepath.Join(sockettest.ShortDir(t), "a.sock")
	r, _ := startRouting(t, path)
	control, err := net.DialUnix("unix", nil, &net.UnixAddr{Name: path})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = control.Close() })
	query := map[string]string{api.PathDial: "node=member", api.PathAccept: "port=1"}[route]
	fmt.Fprintf(control, "POST %s?%s HTTP/1.1\r\nHost: agent\r\nUpgrade: %s\r\n\r\n", route, query, api.UpgradeDescriptors)
	if resp, err := http.ReadResponse(bufio.NewReader(control), nil); err != nil || resp.StatusCode != http.StatusSwitchingProtocols {
		t.Fatalf("got %v, %v; want status 101", resp, err)
	}
	_, _ = control.Write([]byte{0})
	if route == api.PathDial {
		far, err = r.peer.Accept()
	} else {
		far, err = net.Dial("tcp", testwait.Receive(t, "the port is shared", r.shared).Addr().String())
	}
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = far.Close() })
	return control, far
}

func TestAgentKeepsItsCopyUntilTheReceipt(t *testing.T) {
	// On Linux a plain read discards the descriptor. The connection is then open only while the agent has its copy.
	discard := func(control net.Conn) { _, _ = io.ReadFull(control, make([]byte, 8)) }
	closes := func(far net.Conn, within time.Duration) bool {
		_ = far.SetReadDeadline(time.Now().Add(within))
		_, err := far.Read(make([]byte, 1))
		return err == io.EOF
	}
	for _, route := range []string{api.PathDial, api.PathAccept} {
		control, far := startPassing(t, route)
		discard(control)
		if closes(far, 20*time.Millisecond) {
			t.Errorf("%s: the copy is closed before the receipt", route)
		}
		_ = control.Close()
		if !closes(far, time.Minute) {
			t.Errorf("%s: the copy outlives the caller", route)
		}

		control, far = startPassing(t, route)
		conn, err := socket.Take(control)
		if err != nil {
			t.Fatal(err)
		}
		_ = conn.Close()
		if !closes(far, time.Minute) {
			t.Errorf("%s: the copy outlives the receipt", route)
		}
	}
}
