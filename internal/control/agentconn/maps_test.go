package agentconn

import (
	"bufio"
	"io"
	"net"
	"net/http"
	"path/filepath"
	"strings"
	"testing"

	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/control/socket/sockettest"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
)

func TestSetAtAnOlderOrDyingAgent(t *testing.T) {
	const upgraded = "HTTP/1.1 101 Switching Protocols\r\n\r\n"
	for response, want := range map[string]string{
		"HTTP/1.1 404 Not Found\r\nContent-Length: 0\r\n\r\n":                                              "older release",
		upgraded + `{"type":"welcome","version":1}` + "\n":                                                 "older release",
		upgraded + `{"type":"welcome","version":5,"limits":{"calls":1024,"window_bytes":16777216}}` + "\n": api.Unknown,
	} {
		l, err := net.Listen("unix", filepath.Join(sockettest.ShortDir(t), "a.sock"))
		if err != nil {
			t.Fatal(err)
		}
		defer l.Close()
		go func() {
			conn, err := l.Accept()
			if err != nil {
				return
			}
			defer conn.Close()
			in := bufio.NewReader(conn)
			http.ReadRequest(in)
			io.WriteString(conn, response)
			in.ReadString('\n') // hello
			in.ReadString('\n')
		}()
		m := Map{Agent: New(l.Addr().String()), Name: "m", Timeout: testwait.Limit}
		if err := m.Set(t.Context(), "k", []byte("1"), false); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%q: got %v, want %s", response, err, want)
		}
	}
}
