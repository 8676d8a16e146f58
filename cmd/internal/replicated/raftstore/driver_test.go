package raftstore

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"

	"github.com/hashicorp/raft"

	"github.com/parley-mesh/parley/internal/storage/fsutil"
	"github.com/parley-mesh/parley/internal/testutil/powerloss"
)

const (
	storeDir = "replica"
	noFiles  = "no files"
)

// driver makes the same changes to a Store and to a model, and compares them.
type driver struct {
	t       powerloss.TB
	disk    *powerloss.Disk
	checker *powerloss.Checker // nil unless the power fails
	dir     string
	store   *Store

	// possible has the states that the files may have. There are several during a call, and after a failed one.
	possible []model
	serial   int // makes the data of each change unique
}

func newDriver(t powerloss.TB, root string, losesPower bool) *driver {
	d := &driver{t: t, disk: powerloss.NewDisk(root), dir: filepath.Join(root, storeDir)}
	empty := model{identity: testIdentity}
	if losesPower {
		d.startLosingPower()
		d.checker.Expect(noFiles, empty.String())
	}
	var err error
	d.store, err = create(d.disk, d.dir, testIdentity, fsutil.File.Sync)
	must(t, err)
	d.expect(empty)
	d.compare()
	return d
}

// startLosingPower cuts the power after every operation of the later calls.
func (d *driver) startLosingPower() {
	d.checker = powerloss.Check(d.t, d.disk, describeFiles)
	d.checker.Tolerate = isTornHeader
}

func (d *driver) wantImages(atLeast int) {
	d.t.Helper()
	if got := d.checker.Images(); got < atLeast {
		d.t.Fatalf("got %d images of a power loss, want at least %d", got, atLeast)
	}
}

// describeFiles opens a Store after a power loss.
func describeFiles(root string) string {
	s, err := open(powerloss.NoSync{}, filepath.Join(root, storeDir), noSync)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return noFiles
	case errors.Is(err, ErrUntrusted):
		return "untrusted: " + err.Error()
	case err != nil:
		return err.Error()
	}
	defer s.Close()
	m, err := modelOf(s)
	if err != nil {
		return err.Error()
	}
	return m.String()
}

// isTornHeader accepts that a disk without atomic sector writes can damage the log's header, as long as Open detects that.
func isTornHeader(state string, crash powerloss.Crash) bool {
	return crash.TearsSector && strings.HasPrefix(state, "untrusted: the log") && strings.HasSuffix(state, "damaged at byte 0")
}

func (d *driver) close() { d.store.Close() }

func (d *driver) model() model { return d.possible[0] }

func (d *driver) hasFailed() bool { return d.store.Healthy().Err() != nil }

func (d *driver) expect(possible ...model) {
	d.t.Helper()
	d.possible = possible
	if d.checker == nil {
		return
	}
	var states []string
	for _, m := range possible {
		states = append(states, m.String())
	}
	d.checker.Expect(states...)
}

// failOnce makes an operation of the next call fail, after skipping the given number. An empty op matches all.
func (d *driver) failOnce(op powerloss.Op, skip int) {
	d.disk.Fail = func(current powerloss.Op, _ string) error {
		if current == powerloss.Remove || op != "" && current != op { // only temporary files are removed
			return nil
		}
		if skip--; skip == -1 {
			return syscall.ENOSPC
		}
		return nil
	}
}

// change runs a call that leads through the given states. A disk error must stop the Store, and must not be hidden.
func (d *driver) change(call func() error, states ...model) {
	d.t.Helper()
	d.expect(append([]model{d.model()}, states...)...)
	var injected error
	if fail := d.disk.Fail; fail != nil {
		d.disk.Fail = func(op powerloss.Op, path string) error {
			err := fail(op, path)
			injected = errors.Join(injected, err)
			return err
		}
	}
	err := call()
	d.disk.Fail = nil
	if injected != nil {
		if !errors.Is(err, syscall.ENOSPC) || !d.hasFailed() {
			d.t.Fatalf("after a disk error, got %v and the health %v, want that error for both", err, d.store.Healthy().Err())
		}
		return
	}
	must(d.t, err)
	d.expect(states[len(states)-1])
	if !d.hasFailed() {
		d.compare()
	}
}

// compare checks that the Store shows one of the possible states, which must be durable from then on.
func (d *driver) compare() {
	d.t.Helper()
	got, err := modelOf(d.store)
	must(d.t, err)
	if !slices.ContainsFunc(d.possible, func(m model) bool { return m.String() == got.String() }) {
		d.t.Fatalf("got %v, want one of %v", got, d.possible)
	}
	d.expect(got)

	stats, want := d.store.Stats(), Position{}
	if got.snapshot.index > 0 {
		want = Position{ID: testIdentity.Lineage.ID, Generation: testIdentity.Lineage.Generation, Term: got.last().term, Index: got.last().index}
	}
	if stats.Position != want || stats.NeedsSnapshot || HasSnapshot(d.dir) != (got.snapshot.index > 0) {
		d.t.Fatalf("got %+v, want the position %+v and an intact snapshot", stats, want)
	}
	log, err := os.Stat(filepath.Join(d.dir, logName))
	must(d.t, err)
	if stats.LogBytes != log.Size() {
		d.t.Fatalf("got LogBytes %d, want %d", stats.LogBytes, log.Size())
	}
	if temporary, _ := filepath.Glob(filepath.Join(d.dir, "*"+tempSuffix)); len(temporary) > 0 {
		d.t.Fatalf("got the temporary files %v, want none", temporary)
	}
}

func (d *driver) newData(size int) string {
	d.serial++
	return strings.Repeat(fmt.Sprintf("%03d.", d.serial), size/4+1)[:size]
}

func (d *driver) setTerm(term uint64) {
	d.t.Helper()
	d.change(func() error {
		must(d.t, d.store.SetUint64(termKey, term)) // Raft would panic
		return context.Cause(d.store.Healthy())
	}, d.model().withTerm(term))
}

// append stores a batch with one entry of each size. An interruption may leave any prefix of the batch.
func (d *driver) append(term uint64, sizes ...int) {
	d.t.Helper()
	var batch []*raft.Log
	var states []model
	m := d.model()
	for _, size := range sizes {
		e := modelEntry{index: m.last().index + 1, term: term, kind: raft.LogType(d.serial % 3), data: d.newData(size)}
		m = m.withEntry(e)
		states = append(states, m)
		batch = append(batch, &raft.Log{Index: e.index, Term: e.term, Type: e.kind, Data: []byte(e.data)})
	}
	d.change(func() error { return d.store.StoreLogs(batch) }, states...)
}

func (d *driver) truncate(from uint64) {
	d.t.Helper()
	last := d.model().last().index
	d.change(func() error { return d.store.DeleteRange(from, last) }, d.model().withoutEntriesFrom(from))
}

// snapshot stores a snapshot. If that shortens the log, the Store must ask for a restart.
func (d *driver) snapshot(index, term uint64) {
	d.t.Helper()
	snapshot := modelEntry{index: index, term: term, data: d.newData(20)}
	next := d.model().withSnapshot(snapshot)
	needsRestart := next.last().index < d.model().last().index
	d.change(func() error {
		sink, err := d.store.Create(raft.SnapshotVersionMax, index, term, raft.Configuration{}, 1, nil)
		if err != nil {
			return err
		}
		if err := WriteChunks(sink, slices.Chunk([]byte(snapshot.data), 12)); err != nil {
			return errors.Join(err, sink.Cancel())
		}
		err = sink.Close()
		switch {
		case needsRestart && err == nil:
			return errors.New("got no error for a snapshot that shortens the log, want ErrReopen")
		case needsRestart && errors.Is(err, ErrReopen):
			return nil
		}
		return err
	}, next)
}

// restart opens the files again without a power loss, so the cache still has what was not synced. If a disk error
// prevents that, it tries again.
func (d *driver) restart() {
	d.t.Helper()
	d.store.Close()
	s, err := open(d.disk, d.dir, fsutil.File.Sync)
	d.disk.Fail = nil
	if errors.Is(err, syscall.ENOSPC) {
		s, err = open(d.disk, d.dir, fsutil.File.Sync)
	}
	must(d.t, err)
	d.store = s
	d.compare()
}

// restartOnFullDisk is restart without space for a copy of the log.
func (d *driver) restartOnFullDisk() {
	d.t.Helper()
	d.failOnce(powerloss.Create, 0)
	d.restart()
}
