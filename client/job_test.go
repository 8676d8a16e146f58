package client_test

import (
	"io"
	"net"
	"net/http"
	"path/filepath"
	"sync/atomic"
	"testing"

	"github.com/parley-mesh/parley/client"
	"github.com/parley-mesh/parley/test/tools/harness"
)

// The agent is a fake, because a real one takes a minute to report each failure.
func TestWaitOutlastsAnOutageOfTheSharedOutbox(t *testing.T) {
	t.Parallel()
	var calls atomic.Int32
	agent := &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Type", "application/json")
		if calls.Add(1) > 2 {
			_, _ = io.WriteString(w, `{"id":"@g/1","state":"done"}`)
			return
		}
		w.WriteHeader(http.StatusServiceUnavailable)
		_, _ = io.WriteString(w, `{"code":"unavailable","message":"the host is down"}`)
	})}
	n := newNode(t, harness.NewMachine(t), "a")
	path := filepath.Join(n.machine.Dir, "fake.sock")
	listener := must(net.Listen("unix", path))
	go func() { _ = agent.Serve(listener) }()
	defer agent.Close()
	c := n.clientWith(client.Config{Socket: path})

	if _, err := c.Job(t.Context(), "@g/1"); codeOf(err) != "unavailable" {
		t.Errorf("Job returned %v, want the code unavailable", err)
	}
	if job, err := c.WaitJob(t.Context(), "@g/1"); err != nil || job.State != client.JobDone {
		t.Errorf("WaitJob returned %+v, %v", job, err)
	}
}
