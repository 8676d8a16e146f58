package inbox

import (
	"cmp"
	"context"
	"crypto/rand"
	"fmt"
	"iter"
	"log/slog"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
)

func TestMain(m *testing.M) { os.Exit(testwait.Main(m)) }

// fakeNode is a node and its mailbox. It delivers nothing, because the tests call the Inbox directly.
type fakeNode struct {
	fullNode
	forbidsAll bool
}

func (*fakeNode) Name() string { return "node2" }

func (*fakeNode) Reserve(string, func(context.Context, string, []byte) ([]byte, error)) error {
	return nil
}

func (n *fakeNode) AllowsSome(context.Context, string) bool { return !n.forbidsAll }

func (n *fakeNode) open(t *testing.T, dir string, h Handler, cfg Config) *Inbox {
	t.Helper()
	cfg.HandleTimeout, cfg.GroupTimeout = time.Hour, time.Hour
	cfg.MaxWaiting = cmp.Or(cfg.MaxWaiting, 16<<20)
	cfg.Logger = slog.New(slog.DiscardHandler)
	cfg.WrapError = unwrapped
	cfg.DelayOf = func(error) time.Duration { return 0 }
	if dir == "" {
		dir, cfg.NoSync = t.TempDir(), true
	}
	b, err := Open(dir, n, n, h, cfg)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { b.Close() })
	return b
}

func openTemporary(t *testing.T, h Handler) *Inbox {
	t.Helper()
	return new(fakeNode).open(t, "", h, Config{})
}

func unwrapped(_ string, err error) error { return err }

func newStream() (s wirefmt.OutboxStream) {
	rand.Read(s[:])
	return s
}

// journal is a handler that appends each message body to a list in the inbox.
func journal(_ context.Context, tx *Tx, m Message) error {
	n := len(slices.Collect(keysOf(tx.Range("journal", nil))))
	return tx.Put("journal", fmt.Appendf(nil, "%06d", n), m.Body)
}

func keysOf(pairs iter.Seq2[[]byte, []byte]) iter.Seq[string] {
	return func(yield func(string) bool) {
		for k := range pairs {
			if !yield(string(k)) {
				return
			}
		}
	}
}

// effects returns the bodies that journal has recorded.
func effects(t testing.TB, b *Inbox) (all []string) {
	t.Helper()
	err := b.View(func(tx *Tx) error {
		for _, v := range tx.Range("journal", nil) {
			all = append(all, string(v))
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	return all
}

func wantEffects(t testing.TB, b *Inbox, want ...string) {
	t.Helper()
	if got := effects(t, b); !slices.Equal(got, want) {
		t.Errorf("the effects are %s\nwant %s", strings.Join(got, " "), strings.Join(want, " "))
	}
}
