package agent

import (
	"context"
	"crypto/x509"
	"fmt"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley/internal/monitor/status"
)

func TestEveryHTTPFieldIsExported(t *testing.T) {
	for _, row := range httpTable().Missing(nil) {
		t.Errorf("a field of api.HTTPStats has no metric. Add this line to httpTable:\n%s", row)
	}
}

func TestHungSelfCheckFailsAndIsNotStartedAgain(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var s selfCheck
		var started atomic.Int32
		release := make(chan struct{})
		check := func() error { started.Add(1); <-release; return nil }
		for range 3 {
			if err := s.run(t.Context(), check); err == nil || started.Load() != 1 {
				t.Errorf("got %v with %d checks started, want an error and 1 check", err, started.Load())
			}
		}
		close(release)
		synctest.Wait()
		if err := s.run(t.Context(), check); err != nil || started.Load() != 2 {
			t.Errorf("got %v after %d checks, want nil after 2", err, started.Load())
		}
	})
}

func TestReasonsNotToBeReady(t *testing.T) {
	var a Agent
	a.stopped.Store(true)
	w := httptest.NewRecorder()
	healthHandler("ready", func(ctx context.Context) error { return a.checkReady(ctx, true) })(w, httptest.NewRequest("GET", "/", nil))
	if w.Code != 503 || w.Body.String() != "not ready: the agent is shutting down\n" {
		t.Errorf("got %d %s, want 503 because the agent is shutting down", w.Code, w.Body)
	}
	cert := &x509.Certificate{NotBefore: time.Unix(10, 0), NotAfter: time.Unix(20, 0)}
	for now, want := range map[int64]string{5: "clock", 15: "<nil>", 25: "expired"} {
		if err := checkValidity("node1", cert, new(status.Trust), time.Unix(now, 0)); !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("at %d: %v, want %s", now, err, want)
		}
	}
}
