package raftstore

import (
	"bytes"
	"context"
	"errors"
	"io"
	"os"
	"path/filepath"
	"slices"
	"syscall"
	"testing"

	"github.com/hashicorp/raft"

	"github.com/parley-mesh/parley/internal/storage/fsutil"
	"github.com/parley-mesh/parley/internal/storage/memkv"
	"github.com/parley-mesh/parley/internal/testutil/fuzzing"
)

func noSync(fsutil.File) error { return nil }

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func saveSnapshot(s *Store, index, term uint64) error {
	sink, err := s.Create(1, index, term, raft.Configuration{}, 1, nil)
	if err != nil {
		return err
	}
	return errors.Join(WriteChunks(sink, slices.Values([][]byte{[]byte("one"), []byte("two")})), sink.Close())
}

// filled returns a store with a vote, a snapshot at 2, and the entries 3 to 6.
func filled(t testing.TB) *Store {
	s, err := Create(t.TempDir(), Identity{Node: "a", Disk: "1"}, noSync)
	must(t, err)
	t.Cleanup(s.Close)
	must(t, saveSnapshot(s, 2, 1))
	must(t, s.SetUint64([]byte("term"), 7))
	for index := uint64(3); index <= 6; index++ {
		must(t, s.StoreLog(&raft.Log{Index: index, Term: 1, Data: []byte("job")}))
	}
	return s
}

func reopen(t *testing.T, s *Store) *Store {
	t.Helper()
	s.Close()
	s, err := Open(s.dir, noSync)
	must(t, err)
	t.Cleanup(s.Close)
	return s
}

func contentOf(t testing.TB, s *Store, name string) []byte {
	content, err := os.ReadFile(filepath.Join(s.dir, name))
	must(t, err)
	if name == logName {
		return content[:s.file.end]
	}
	return content
}

func wantRange(t *testing.T, s *Store, first, last uint64) {
	t.Helper()
	gotFirst, _ := s.FirstIndex()
	gotLast, _ := s.LastIndex()
	if gotFirst != first || gotLast != last {
		t.Errorf("the log has the entries %d to %d, want %d to %d", gotFirst, gotLast, first, last)
	}
}

func TestReopen(t *testing.T) {
	s := filled(t)
	must(t, s.DeleteRange(5, 6))
	must(t, s.StoreLog(&raft.Log{Index: 5, Term: 2, Data: []byte("new")}))
	records := s.Stats().Records
	s = reopen(t, reopen(t, s))
	wantRange(t, s, 2, 5)
	var e raft.Log
	must(t, s.GetLog(5, &e))
	if term, _ := s.GetUint64([]byte("term")); term != 7 || e.Term != 2 || string(e.Data) != "new" || s.Stats().Records != records {
		t.Errorf("term %d, entry %+v, %+v", term, e, s.Stats())
	}
}

func TestEveryFlipAndTruncationIsDetected(t *testing.T) {
	s := filled(t)
	for name, read := range map[string]func([]byte) error{
		logName: func(b []byte) error { return new(Contents).readLog(bytes.NewReader(b)) },
		snapshotName: func(b []byte) error {
			_, _, err := verifySnapshot(bytes.NewReader(b))
			return err
		},
	} {
		content := contentOf(t, s, name)
		must(t, read(content))
		for i := range content {
			flipped := bytes.Clone(content)
			flipped[i] ^= 1 << (i % 8)
			zeroed := slices.Concat(content[:i], make([]byte, 4096))
			for _, bad := range [][]byte{flipped, content[:i], zeroed} {
				if err := read(bad); !errors.Is(err, ErrUntrusted) && !bytes.HasPrefix(bad, content) {
					t.Fatalf("%s, byte %d: %v", name, i, err)
				}
			}
		}
	}
}

func TestPowerLossDuringAWriteIsNotDamage(t *testing.T) {
	s := filled(t)
	synced := int(s.file.end)
	var unsynced []byte
	s.sync = func(fsutil.File) error {
		unsynced = contentOf(t, s, logName)
		return nil
	}
	must(t, s.StoreLog(&raft.Log{Index: 7, Term: 1, Data: []byte("job")}))
	for size := synced; size <= len(unsynced); size++ {
		var c Contents
		must(t, c.readLog(bytes.NewReader(unsynced[:size])))
		if want := uint64(6 + size/len(unsynced)); c.entries.lastIndex() != want {
			t.Fatalf("with %d bytes, the last entry is %d, want %d", size, c.entries.lastIndex(), want)
		}
	}
}

func TestMissingFileIsDetected(t *testing.T) {
	for _, name := range []string{logName, snapshotName} {
		s := filled(t)
		s.Close()
		must(t, os.Remove(filepath.Join(s.dir, name)))
		if _, err := Open(s.dir, noSync); !errors.Is(err, ErrUntrusted) {
			t.Errorf("without the %s: %v", name, err)
		}
	}
}

func TestCopyIsDetected(t *testing.T) {
	s := filled(t)
	born := birthTime(s.file.File)
	if born == 0 {
		s.MarkRestored() // on this file system, only a peer can tell
	}
	for range 1000 { // file times advance in ticks of several milliseconds
		dir := t.TempDir()
		must(t, os.CopyFS(dir, os.DirFS(s.dir)))
		copied, err := Open(dir, noSync)
		if errors.Is(err, ErrRestored) {
			return
		}
		must(t, err)
		copied.Close()
	}
	t.Error("the copies were accepted")
}

func TestSnapshotKeepsOnlyAMatchingLog(t *testing.T) {
	for _, c := range []struct {
		index, term, first, last uint64
		err                      error
	}{
		{index: 4, term: 1, first: 2, last: 6},
		{index: 9, term: 2, first: 9, last: 9},
		{index: 4, term: 2, first: 4, last: 4, err: ErrReopen},
		{index: 1, term: 1, first: 2, last: 6, err: errOutdated},
	} {
		s := filled(t)
		if err := saveSnapshot(s, c.index, c.term); !errors.Is(err, c.err) {
			t.Errorf("%+v: %v", c, err)
		}
		wantRange(t, reopen(t, s), c.first, c.last)
	}
}

func TestDamagedSnapshotIsNotInstalled(t *testing.T) {
	s := filled(t)
	sink, err := s.Create(1, 9, 2, raft.Configuration{}, 1, nil)
	must(t, err)
	_, err = io.WriteString(sink, "damaged at its sender")
	must(t, err)
	if sink.Close() == nil || s.Healthy().Err() != nil {
		t.Error("the snapshot was accepted, or has stopped its receiver")
	}
	wantRange(t, reopen(t, s), 2, 6)
}

func TestWriteErrorIsPermanent(t *testing.T) {
	s := filled(t)
	s.sync = func(fsutil.File) error { return syscall.EIO }
	must(t, s.SetUint64([]byte("term"), 8))
	s.sync = noSync
	if !errors.Is(context.Cause(s.Healthy()), syscall.EIO) || !errors.Is(s.StoreLog(&raft.Log{Index: 7}), syscall.EIO) {
		t.Error("the store continued after a failed sync")
	}
}

func FuzzFiles(f *testing.F) {
	s := filled(f)
	fuzzing.Add(f, contentOf(f, s, logName))
	fuzzing.Add(f, contentOf(f, s, snapshotName))
	fuzzing.Add(f, []byte(snapshotMagic+"\x01"))
	fuzzing.Add(f, append([]byte{kindEntry}, make([]byte, entryHead)...))
	f.Fuzz(func(t *testing.T, content []byte) {
		var c Contents
		_ = c.readLog(bytes.NewReader(content))
		c.applyRecord(content) // behind the checksum
		_ = ReadChunks(bytes.NewReader(headerRecord(content)), func([]byte) error { return nil })
		if n := uint64(len(c.entries)); n > 0 && c.entries.lastIndex()-c.entries[0].Index != n-1 {
			t.Error("the log has a gap")
		}
		if info, _, _ := verifySnapshot(bytes.NewReader(content)); info.Size > int64(len(content)) {
			t.Errorf("the snapshot has %d bytes", info.Size)
		}
	})
}

func TestReopenWithoutSpaceForACopy(t *testing.T) {
	noCopy := func(file fsutil.File) error {
		if filepath.Ext(file.Name()) == tempSuffix {
			return syscall.ENOSPC
		}
		return nil
	}
	s := filled(t)
	s.sync = func(fsutil.File) error { return syscall.ENOSPC }
	_ = s.StoreLogs([]*raft.Log{{Index: 7, Term: 1}, {Index: 8, Term: 1, Data: []byte("torn")}, {Index: 9, Term: 1}})
	torn := bytes.Replace(contentOf(t, s, logName), []byte("torn"), []byte("t\x00\x00\x00"), 1)
	s.Close()
	must(t, os.WriteFile(filepath.Join(s.dir, logName), torn, 0o600))

	s, err := Open(s.dir, noCopy)
	must(t, err)
	wantRange(t, s, 2, 7)
	must(t, s.StoreLog(&raft.Log{Index: 8, Term: 2}))
	records := s.Stats().Records
	s = reopen(t, s)
	wantRange(t, s, 2, 8)
	if got := s.Stats().Records; got != records {
		t.Errorf("the log has %d records, want %d", got, records)
	}

	// This snapshot replaces the whole log, but the disk is full before the new log is written.
	syncs := 0
	s.sync = func(fsutil.File) error {
		if syncs++; syncs > 1 {
			return syscall.ENOSPC
		}
		return nil
	}
	_ = saveSnapshot(s, 20, 3)
	s.Close()
	if _, err := Open(s.dir, noCopy); !errors.Is(err, syscall.ENOSPC) {
		t.Errorf("an obsolete log was continued: %v", err)
	}
	wantRange(t, reopen(t, s), 20, 20)
}

func TestSnapshotVersions(t *testing.T) {
	body := func(chunks ...string) (b []byte) {
		var sum checksum
		for _, chunk := range append(chunks, "") {
			b = sum.appendRecord(b, []byte(chunk), nil)
		}
		return b
	}
	var current bytes.Buffer
	must(t, WriteChunks(&current, slices.Values([][]byte{[]byte("data")})))
	if !bytes.Equal(current.Bytes(), body(snapshotMagic+"\x01", "data")) {
		t.Errorf("the snapshot is %q", current.Bytes())
	}
	for _, readable := range [][]byte{current.Bytes(), body("data")} {
		var got []byte
		must(t, ReadChunks(bytes.NewReader(readable), func(chunk []byte) error {
			got = append(got, chunk...)
			return nil
		}))
		if string(got) != "data" {
			t.Errorf("read %q from %q", got, readable)
		}
	}
	if m := memkv.New(); m.Apply([]byte(snapshotMagic+"\x01")) != nil || m.Size() != 0 {
		t.Error("a version that applies every chunk cannot read the snapshot")
	}

	newer := body(snapshotMagic+"\x02", "data")
	s := filled(t)
	sink, err := s.Create(1, 9, 2, raft.Configuration{}, 1, nil)
	must(t, err)
	_, err = sink.Write(newer)
	must(t, err)
	if err := sink.Close(); !errors.Is(err, ErrNewerFormat) || s.Healthy().Err() == nil {
		t.Errorf("receiving a newer snapshot: %v", err)
	}
	s = reopen(t, s)
	wantRange(t, s, 2, 6)

	s.Close()
	must(t, os.WriteFile(filepath.Join(s.dir, snapshotName), append(headerRecord([]byte("{}")), newer...), 0o600))
	if _, err := Open(s.dir, noSync); !errors.Is(err, ErrNewerFormat) || errors.Is(err, ErrUntrusted) {
		t.Errorf("opening a newer snapshot: %v", err)
	}
}
