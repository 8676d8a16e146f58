package cli_test

import (
	"bytes"
	"context"
	"io"
	"net"
	"net/http"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/parley-mesh/parley/cmd/internal/cli"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/control/socket/sockettest"
)

// runAgainst runs a command against a fake agent and returns the exit code.
func runAgainst(t *testing.T, agent http.HandlerFunc, stdout io.Writer, args ...string) int {
	path := filepath.Join(sockettest.ShortDir(t), "a.sock")
	l, err := net.Listen("unix", path)
	if err != nil {
		t.Fatal(err)
	}
	routes := http.NewServeMux()
	routes.Handle("/", agent)
	if args[0] != "send" {
		routes.Handle(api.PathSession, http.NotFoundHandler()) // keeps the version check away from agent
	}
	server := &http.Server{Handler: routes, ReadHeaderTimeout: time.Minute}
	go server.Serve(l)
	defer server.Close()
	args = append(append([]string{"parley"}, args...), "--socket", path)
	return cli.Run(context.Background(), args, cli.Streams{Stdin: strings.NewReader(""), Stdout: stdout, Stderr: t.Output()})
}

func TestWaitForJobSurvivesAgentRestart(t *testing.T) {
	const waiting, killed = `{"id":"n/1","state":"waiting"}`, ""
	responses := []string{waiting, killed, killed, waiting, `{"id":"n/1","state":"done","has_result":true}`, "9"}
	var calls atomic.Int32
	var out bytes.Buffer
	exit := runAgainst(t, func(w http.ResponseWriter, _ *http.Request) {
		response := responses[calls.Add(1)-1]
		if response == killed {
			panic(http.ErrAbortHandler)
		}
		io.WriteString(w, response)
	}, &out, "outbox", "result", "n/1")
	if exit != 0 || out.String() != "9" {
		t.Errorf("got exit %d and output %q, want 0 and \"9\"", exit, &out)
	}
}

func TestListTimesOutOnUnresponsiveAgent(t *testing.T) {
	silent := func(_ http.ResponseWriter, r *http.Request) { <-r.Context().Done() }
	if exit := runAgainst(t, silent, io.Discard, "outbox", "ls", "--timeout", "10ms"); exit != 5 {
		t.Errorf("got exit %d, want 5", exit)
	}
}

func TestTimesAreNormalizedForTheAgent(t *testing.T) {
	var out bytes.Buffer
	exit := runAgainst(t, func(w http.ResponseWriter, _ *http.Request) {
		conn, in, _ := http.NewResponseController(w).Hijack()
		defer conn.Close()
		io.WriteString(conn, "HTTP/1.1 101 Switching Protocols\r\n\r\n")
		in.ReadString('\n')
		io.WriteString(conn, `{"type":"welcome","version":8,"limits":{"calls":1024,"window_bytes":16777216}}`+"\n")
		if line, _ := in.ReadString('\n'); !strings.Contains(line, `"at":"2020-01-01T09:00:00Z"`) || !strings.Contains(line, `"ttl":"36h0m0s"`) {
			t.Errorf("got the frame %s, want the time in RFC 3339 and the TTL as a Go duration", line)
		}
		io.WriteString(conn, `{"type":"result","ref":1,"outcome":"stored","stored":{"id":"n/1"}}`+"\n")
		io.Copy(io.Discard, in)
	}, &out, "send", "--outbox", "--json", "--at", "Wed Jan  1 10:00:00 CET 2020", "--ttl", "1d12h", "n", "x")
	if exit != 0 || !strings.Contains(out.String(), "is in the past") {
		t.Errorf("got exit %d and output %q, want 0 and a note that the time is in the past", exit, &out)
	}
}
