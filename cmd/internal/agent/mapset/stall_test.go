package mapset

import (
	"context"
	"errors"
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/limit/budget"
)

func TestStalledClientsStayWithinTheBudget(t *testing.T) {
	log, memory := slog.New(slog.DiscardHandler), budget.New(1<<30)
	node, err := cluster.Start(cluster.Config{Name: "a", Bind: "127.0.0.1:0", Logger: log})
	if err != nil {
		t.Fatal(err)
	}
	defer node.Close()
	m, err := New(node, memory, log).open(Spec{Name: "m"})
	if err != nil {
		t.Fatal(err)
	}
	if err := m.Set("k", []byte(strings.Repeat("1", 1<<20))); err != nil {
		t.Fatal(err)
	}
	synctest.Test(t, func(t *testing.T) {
		const clients, fitting = 50, maxStalledBytes / (stallOverhead + 3<<20/2)
		ctx, cancel := context.WithCancel(t.Context())
		ended := make(chan error, clients)
		frozen := func(ctx context.Context) error {
			<-ctx.Done()
			return ctx.Err()
		}
		for range clients {
			go func() { ended <- m.AwaitClient(ctx, frozen) }()
		}
		time.Sleep(time.Hour)
		if len(ended) != clients-fitting {
			t.Errorf("%d clients were disconnected, want %d", len(ended), clients-fitting)
		}
		cancel()
		if f, ok := errors.AsType[*api.Fault](<-ended); !ok || f.Code != api.CodeBusy {
			t.Errorf("the first client got %v, want CodeBusy", f)
		}
	})
	if used := memory.Used(); used >= stallOverhead {
		t.Errorf("%d bytes remain in use, want less than stallOverhead", used)
	}
}
