package raftstore

import (
	"bytes"
	"errors"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/hashicorp/raft"

	"github.com/parley-mesh/parley/internal/storage/fsutil"
	"github.com/parley-mesh/parley/internal/testutil/fuzzing"
	"github.com/parley-mesh/parley/internal/testutil/powerloss"
)

func noSync(fsutil.File) error { return nil }

func must(t powerloss.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatalf("%v", err)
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
	s, err := create(powerloss.NoSync{}, t.TempDir(), testIdentity, noSync)
	must(t, err)
	t.Cleanup(s.Close)
	must(t, saveSnapshot(s, 2, 1))
	must(t, s.SetUint64(termKey, 7))
	for index := uint64(3); index <= 6; index++ {
		must(t, s.StoreLog(&raft.Log{Index: index, Term: 1, Data: []byte("job")}))
	}
	return s
}

func reopen(t *testing.T, s *Store) *Store {
	t.Helper()
	s.Close()
	s, err := open(powerloss.NoSync{}, s.dir, noSync)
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
					t.Fatalf("%s, byte %d: got %v, want ErrUntrusted", name, i, err)
				}
			}
		}
	}
}

func TestMissingFileIsDetected(t *testing.T) {
	for _, name := range []string{logName, snapshotName} {
		s := filled(t)
		s.Close()
		must(t, os.Remove(filepath.Join(s.dir, name)))
		if _, err := Open(s.dir, noSync); !errors.Is(err, ErrUntrusted) {
			t.Errorf("without the %s: got %v, want ErrUntrusted", name, err)
		}
	}
}

func TestCopyIsDetected(t *testing.T) {
	s := filled(t)
	born := birthTime(s.file.File)
	if born == 0 {
		s.MarkRestored() // without birth times, only a peer can detect a copy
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

func TestOutdatedSnapshotIsNotInstalled(t *testing.T) {
	s := filled(t)
	if err := saveSnapshot(s, 1, 1); !errors.Is(err, errOutdated) || s.Healthy().Err() != nil {
		t.Errorf("got %v, want %v from a store that stays healthy", err, errOutdated)
	}
	wantRange(t, reopen(t, s), 2, 6)
}

func TestChangesThatWouldLeaveAGapAreRejected(t *testing.T) {
	for name, change := range map[string]func(*Store) error{
		"skipping an index":              func(s *Store) error { return s.StoreLogs([]*raft.Log{{Index: 7}, {Index: 9}}) },
		"repeating an index":             func(s *Store) error { return s.StoreLog(&raft.Log{Index: 6}) },
		"deleting the snapshot's entry":  func(s *Store) error { return s.DeleteRange(2, 6) },
		"deleting the middle of the log": func(s *Store) error { return s.DeleteRange(3, 5) },
	} {
		s := filled(t)
		if change(s) == nil {
			t.Errorf("%s: got no error, want one", name)
		}
		wantRange(t, reopen(t, s), 2, 6)
	}
}

func TestLogWithAnUnexpectedRecordIsUntrusted(t *testing.T) {
	for _, payload := range []string{"", "x", "m", "t1234567", "t123456789", "x12345678", "e1234", "e" + strings.Repeat("\x01", entryHead)} {
		s := filled(t)
		s.file.pending = s.file.sum.appendRecord(nil, []byte(payload), nil)
		must(t, s.file.flush(noSync))
		contents, err := Read(s.dir)
		if !errors.Is(err, ErrUntrusted) || len(contents.AfterSnapshot()) != 4 {
			t.Errorf("record %q: got %v, want ErrUntrusted and the four earlier entries", payload, err)
		}
	}
}

func TestLogOfAnotherFormatIsNotDamage(t *testing.T) {
	for _, header := range []string{"\x0212345678", "\x01123456789"} {
		if err := new(Contents).readLog(bytes.NewReader(headerRecord([]byte(header)))); !errors.Is(err, ErrNewerFormat) {
			t.Errorf("header %q: got %v, want ErrNewerFormat", header, err)
		}
	}
}

func TestUncompactedCountsTheEntriesAfterTheSnapshot(t *testing.T) {
	const entryCost = int64(len("job")) + 128
	s := filled(t)
	before := s.Stats().Uncompacted
	must(t, saveSnapshot(s, 3, 1))
	if after := s.Stats().Uncompacted; before != 4*entryCost || after != 3*entryCost {
		t.Errorf("got %d, and %d after a snapshot, want %d and %d", before, after, 4*entryCost, 3*entryCost)
	}
}

func TestLogGrowsInSteps(t *testing.T) {
	const entrySize, count = 64 << 10, 10
	s := filled(t)
	sizes := make(map[int64]bool)
	for index := range uint64(count) {
		must(t, s.StoreLog(&raft.Log{Index: 7 + index, Data: make([]byte, entrySize)}))
		sizes[s.Stats().LogBytes] = true
	}
	if len(sizes) != 3 {
		t.Errorf("got the sizes %v for %d KiB of entries, want 3 steps of 256 KiB", sizes, count*entrySize>>10)
	}
}

func TestLargeSnapshotIsSyncedInParts(t *testing.T) {
	s, syncs := filled(t), 0
	s.sync = func(fsutil.File) error {
		syncs++
		return nil
	}
	sink, err := s.Create(1, 9, 2, raft.Configuration{}, 1, nil)
	must(t, err)
	defer sink.Cancel()
	chunk := make([]byte, 1<<20)
	for range 10 {
		_, err := sink.Write(chunk)
		must(t, err)
	}
	if syncs != 1 {
		t.Errorf("got %d syncs for 10 MiB, want 1", syncs)
	}
}

func TestOpenRemovesUnfinishedFiles(t *testing.T) {
	s := filled(t)
	unfinished := filepath.Join(s.dir, snapshotName+"1"+tempSuffix)
	must(t, os.WriteFile(unfinished, nil, 0o600))
	reopen(t, s)
	if _, err := os.Stat(unfinished); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("got %v, want the file to be gone", err)
	}
}

func TestDamagedSnapshotIsNotInstalled(t *testing.T) {
	s := filled(t)
	sink, err := s.Create(1, 9, 2, raft.Configuration{}, 1, nil)
	must(t, err)
	_, err = io.WriteString(sink, "damaged at its sender")
	must(t, err)
	if sink.Close() == nil || s.Healthy().Err() != nil {
		t.Error("the damaged snapshot was accepted, or it stopped the store")
	}
	wantRange(t, reopen(t, s), 2, 6)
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
		c.applyRecord(content) // bypasses the checksum
		_ = ReadChunks(bytes.NewReader(headerRecord(content)), func([]byte) error { return nil })
		if n := uint64(len(c.entries)); n > 0 && c.entries.lastIndex()-c.entries[0].Index != n-1 {
			t.Error("the log has a gap")
		}
		if info, _, _ := verifySnapshot(bytes.NewReader(content)); info.Size > int64(len(content)) {
			t.Errorf("got a snapshot size of %d, want at most %d", info.Size, len(content))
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
		t.Errorf("opening an obsolete log: got %v, want ENOSPC", err)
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
		t.Errorf("got snapshot %q, want a version 1 header and the data", current.Bytes())
	}
	for _, readable := range [][]byte{current.Bytes(), body("data")} {
		var got []byte
		must(t, ReadChunks(bytes.NewReader(readable), func(chunk []byte) error {
			got = append(got, chunk...)
			return nil
		}))
		if string(got) != "data" {
			t.Errorf("read %q from %q, want data", got, readable)
		}
	}

	newer := body(snapshotMagic+"\x02", "data")
	s := filled(t)
	sink, err := s.Create(1, 9, 2, raft.Configuration{}, 1, nil)
	must(t, err)
	_, err = sink.Write(newer)
	must(t, err)
	if err := sink.Close(); !errors.Is(err, ErrNewerFormat) || s.Healthy().Err() == nil {
		t.Errorf("receiving a newer snapshot: got %v, want ErrNewerFormat and a stopped store", err)
	}
	s = reopen(t, s)
	wantRange(t, s, 2, 6)

	s.Close()
	must(t, os.WriteFile(filepath.Join(s.dir, snapshotName), append(headerRecord([]byte("{}")), newer...), 0o600))
	if _, err := Open(s.dir, noSync); !errors.Is(err, ErrNewerFormat) || errors.Is(err, ErrUntrusted) {
		t.Errorf("opening a newer snapshot: got %v, want ErrNewerFormat without ErrUntrusted", err)
	}
}
