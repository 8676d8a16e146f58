package outbox

import (
	"bytes"
	"context"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/outbox/internal/inbox"
)

// fileChanges lists changes that another program may make to an open file. older is an earlier copy of that file.
var fileChanges = map[string]func(path string, older []byte) error{
	"removed":   func(path string, _ []byte) error { return os.Remove(path) },
	"truncated": func(path string, _ []byte) error { return os.Truncate(path, 0) },
	"replaced": func(path string, older []byte) error {
		return errors.Join(os.Remove(path), os.WriteFile(path, older, 0o600))
	},
	"overwritten": func(path string, older []byte) error { return overwrite(path, older) },
	"overwritten, truncated or lost": func(path string, older []byte) error { // makes bbolt panic in Begin
		return overwrite(path, make([]byte, len(older)))
	},
}

func overwrite(path string, content []byte) error {
	f, err := os.OpenFile(path, os.O_WRONLY, 0)
	if err != nil {
		return err
	}
	_, err = f.Write(content)
	return errors.Join(err, f.Close())
}

func contentOf(t testing.TB, path string) []byte {
	t.Helper()
	content, err := os.ReadFile(path)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		t.Fatal(err)
	}
	return content
}

func TestOutboxNoticesChangedFile(t *testing.T) {
	if runtime.GOOS == "windows" {
		t.Skip("an open file cannot be changed")
	}
	for how, change := range fileChanges {
		t.Run(how, func(t *testing.T) {
			t.Parallel()
			o := newNetwork().node("node1").open(t, t.TempDir(), Config{noSync: true})
			path := o.store.Path()
			older := contentOf(t, path)
			put(t, o, "node2", "1")
			if err := change(path, older); err != nil {
				t.Fatal(err)
			}
			changed := contentOf(t, path)
			if s := o.Stats(); s.Disabled == "" && !strings.HasPrefix(how, "overwritten") {
				t.Error("the idle outbox is not disabled")
			}
			for range 2 {
				if _, err := o.Put(t.Context(), "node2", "topic", nil, Options{}); !isDisabled(err) || errors.Is(err, ErrUncertain) {
					t.Fatalf("Put = %v, want a disabled-store error without ErrUncertain", err)
				}
			}
			if _, err := o.Job(ID{"node2", 1}); !isDisabled(err) {
				t.Errorf("Job = %v, want a disabled-store error", err)
			}
			if s := o.Stats(); !strings.Contains(s.Disabled, path+": it was "+how) || s.Remedy == "" || s.WriteError != "" {
				t.Errorf("stats = %+v, want Disabled with the path and cause, a Remedy and no WriteError", s)
			}
			if err := o.Close(); err != nil || string(contentOf(t, path)) != string(changed) {
				t.Errorf("Close has failed or written to the file: %v", err)
			}
		})
	}
}

// A disabled inbox runs no handler, and its senders keep their messages without using up attempts.
func TestSendersWaitForDisabledInbox(t *testing.T) {
	if runtime.GOOS == "windows" {
		t.Skip("an open file cannot be changed")
	}
	for _, how := range []string{"at the start", "replaced", "truncated", "under the handler"} {
		t.Run(how, func(t *testing.T) {
			t.Parallel()
			w, dir := newNetwork(), t.TempDir()
			path, receiver := filepath.Join(dir, inbox.FileName), w.node("node2")
			if how == "at the start" {
				if err := os.WriteFile(path, nil, 0o600); err != nil {
					t.Fatal(err)
				}
			}
			cfg := InboxConfig{Logger: silent}
			cfg.wired().MayDisableStore = true
			handler := func(ctx context.Context, tx *Tx, m Message) error {
				if how == "under the handler" {
					if err := os.Truncate(path, 0); err != nil {
						t.Error(err)
					}
				}
				return journal(ctx, tx, m)
			}
			b, err := openInbox(dir, receiver, receiver, HandlerFunc(handler), cfg)
			if err != nil {
				t.Fatal(err)
			}
			defer b.Close()
			if change := fileChanges[how]; change != nil {
				if err := change(path, contentOf(t, path)); err != nil {
					t.Fatal(err)
				}
			}
			receiver.appear()
			o := w.node("node1").open(t, t.TempDir(), Config{noSync: true, MaxAttempts: 1})
			put(t, o, "node2", "1")
			testwait.For(t, "the sender knows the cause", func() bool { return strings.Contains(o.Receivers()[0].Problem, inbox.FileName) })
			if s := b.Stats(); s.Disabled == "" || s.Remedy == "" || s.Handled > 0 {
				t.Errorf("stats = %+v, want Disabled, a Remedy and Handled 0", s)
			}
			if err := errors.Join(b.Close(), os.Remove(path)); err != nil {
				t.Fatal(err)
			}
			b = receiver.inbox(t, dir, journal)
			flush(t, o)
			wantEffects(t, b, "1")
		})
	}
}

func TestWriteErrorLastsUntilAWriteSucceeds(t *testing.T) {
	t.Parallel()
	o := newNetwork().node("node1").open(t, t.TempDir(), Config{noSync: true})
	BeforeCommit(o, func() error { return syscall.EIO })
	if _, err := o.Put(t.Context(), "node2", "topic", nil, Options{}); err == nil || !strings.Contains(o.Stats().WriteError, syscall.EIO.Error()) {
		t.Errorf("Put = %v, stats = %+v, want an error and EIO in WriteError", err, o.Stats())
	}
	BeforeCommit(o, func() error { return nil })
	put(t, o, "node2", "1")
	if s := o.Stats(); s.WriteError != "" || s.Disabled != "" {
		t.Errorf("stats = %+v, want no WriteError and not Disabled", s)
	}
}

func TestIdleStoreClearsWriteErrorOnRecovery(t *testing.T) {
	for _, cause := range []error{syscall.EIO, syscall.ENOSPC} {
		synctest.Test(t, func(t *testing.T) {
			w := newNetwork()
			o, b := w.node("node1").open(t, t.TempDir(), Config{noSync: true}), w.node("node2").inbox(t, "", journal)
			var failing atomic.Bool
			var commits atomic.Int64
			disk := func() error {
				if commits.Add(1); failing.Load() {
					return cause
				}
				return nil
			}
			BeforeCommit(o, disk)
			BeforeInboxCommit(b, disk)
			failing.Store(true)
			_, _ = o.Put(t.Context(), "node3", "topic", nil, Options{})
			_ = b.Update(t.Context(), func(tx *Tx) error { return tx.Put("bucket", []byte("key"), []byte("value")) })
			for _, fails := range []bool{true, true, true, false} {
				failing.Store(fails)
				time.Sleep(31 * time.Second)
				if out, in := o.Stats().WriteError, b.Stats().WriteError; (out != "") != fails || (in != "") != fails {
					t.Fatalf("%v, failing = %v: WriteError is %q in the outbox and %q in the inbox, want it set only while failing", cause, fails, out, in)
				}
			}
			before := commits.Load()
			time.Sleep(time.Hour)
			if n := commits.Load() - before; n > 0 {
				t.Errorf("healthy idle stores made %d commits", n)
			}
		})
	}
}

// zeroPagesWith zeroes the pages of an open file that contain marker.
func zeroPagesWith(t *testing.T, path, marker string) {
	content := contentOf(t, path)
	for page := range slices.Chunk(content, os.Getpagesize()) {
		if bytes.Contains(page, []byte(marker)) {
			clear(page)
		}
	}
	if err := overwrite(path, content); err != nil {
		t.Fatal(err)
	}
}

func TestDamageToAnOpenOutboxIsReportedUntilItIsReopened(t *testing.T) {
	for name, findDamage := range map[string]func(*Outbox, ID) error{
		"read":  func(o *Outbox, id ID) error { _, err := o.Show(id); return err },
		"write": func(o *Outbox, id ID) error { _, err := o.Remove(context.Background(), id); return err },
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				node, dir := newNetwork().node("node1"), t.TempDir()
				o := node.open(t, dir, Config{noSync: true})
				id := put(t, o, "node2", "marker"+strings.Repeat("x", os.Getpagesize()/2))
				zeroPagesWith(t, o.store.Path(), "marker")
				failure, ok := errors.AsType[*StoreError](findDamage(o, id))
				if !ok {
					t.Fatal("the call did not fail with a *StoreError")
				}
				if _, ok := failure.Err.(*DamagedError); !ok {
					t.Errorf("the cause is a %T, want *DamagedError", failure.Err)
				}

				put(t, o, "node3", "this message uses other pages")
				time.Sleep(time.Minute)
				if s := o.Stats(); !strings.Contains(s.WriteError, "is damaged") || !strings.Contains(s.Remedy, "restart") || s.Disabled != "" {
					t.Errorf("stats while open = %+v, want the damage in WriteError, a restart as Remedy and not Disabled", s)
				}
				o.Close()
				if s := node.open(t, dir, Config{noSync: true}).Stats(); s.WriteError != "" || s.Remedy != "" || s.Salvaged != 1 || s.Pending != 1 {
					t.Errorf("stats after reopening = %+v, want no WriteError or Remedy, Salvaged 1 and Pending 1", s)
				}
			})
		})
	}
}

func TestDamageToAnOpenInboxIsReported(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	b := newNetwork().node("node1").inbox(t, dir, journal)
	value := []byte("marker" + strings.Repeat("x", os.Getpagesize()/2))
	write := func(tx *Tx) error { return tx.Put("bucket", []byte("key"), value) }
	if err := b.Update(t.Context(), write); err != nil {
		t.Fatal(err)
	}
	zeroPagesWith(t, filepath.Join(dir, inbox.FileName), "marker")
	err := b.Update(t.Context(), write)
	if s := b.Stats(); !isDamage(err) || !strings.Contains(s.WriteError, "is damaged") || s.Remedy == "" {
		t.Errorf("Update = %v, stats = %+v, want a damage error, also in WriteError, and a Remedy", err, s)
	}
}

func TestRemedyFitsTheCause(t *testing.T) {
	for cause, want := range map[error]string{
		syscall.EIO: "ddrescue", ErrDiskFull: "free some disk space", fs.ErrPermission: "writable", brokenStructure("x"): "from a backup",
	} {
		if got := remedyFor("/data/outbox.db", &StoreError{Err: cause}, withoutOutbox); !strings.Contains(got, want) {
			t.Errorf("remedy for %v = %q, want it to contain %q", cause, got, want)
		}
	}
}
