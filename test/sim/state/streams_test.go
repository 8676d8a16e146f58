//go:build integration

package state

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/parley-mesh/parley/internal/auth/pki"
	"github.com/parley-mesh/parley/unicast"
)

func TestNewPolicyResetsForbiddenStreams(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		w.secure("")
		server, kept, barred := w.startRecorder("server"), w.startRecorder("kept"), w.startRecorder("barred")
		w.Converge()
		open := func(from *recorder, to string) *unicast.Stream {
			s, err := from.Mail.Stream(t.Context(), to, "news")
			must(t, err)
			return s
		}
		allowed, busy, idle, atGroup := open(kept, "server"), open(barred, "server"), open(barred, "server"), open(server, "@barred")

		policy := "node:kept stream news\nnode:kept enter barred\n"
		must(t, os.WriteFile(filepath.Join(server.Cluster.Identity().Dir(), pki.FilePolicy), []byte(policy), 0o600))
		must(t, server.Cluster.ReloadIdentity())
		_ = busy.Send(t.Context(), []byte("from barred\n"))
		must(t, allowed.Send(t.Context(), []byte("from kept\n")))

		for _, s := range []*unicast.Stream{busy, idle} {
			if _, err := s.Recv(w.timeout(time.Second)); !errors.Is(err, unicast.ErrStreamReset) || !strings.Contains(err.Error(), "policy") {
				t.Errorf("Recv returned %v, want ErrStreamReset because of the policy", err)
			}
		}
		if _, err := atGroup.Recv(w.timeout(time.Second)); !errors.Is(err, unicast.ErrForbidden) {
			t.Errorf("Recv on the stream to a group returned %v, want ErrForbidden", err)
		}
		time.Sleep(time.Second)
		if heard := server.received("from"); len(heard) != 1 || heard[0] != "from kept" {
			t.Errorf("the handlers read %q, want only the allowed stream's line", heard)
		}
	})
}
