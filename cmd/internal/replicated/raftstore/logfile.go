package raftstore

import (
	"bytes"
	"encoding/binary"
	"encoding/json"
	"errors"
	"io"
	"time"

	"github.com/hashicorp/raft"

	"github.com/parley-mesh/parley/internal/storage/fsutil"
)

const (
	formatVersion = 1

	kindMeta     = 'm'
	kindEntry    = 'e'
	kindTruncate = 't'

	entryHead = 1 + 8 + 8 + 8 + 1

	// The log grows in steps, because a sync that changes a file's size also has to write the file system's journal.
	growthStep = 256 << 10
)

// ErrNewerFormat means that a log or snapshot is intact, but has an unknown format version.
var ErrNewerFormat = errors.New("its copy of the outbox has the format of a newer version of Parley")

// logMeta is everything in the log other than entries.
type logMeta struct {
	Identity
	Votes      map[string][]byte `json:"votes"`   // the contents of raft.StableStore
	Records    int64             `json:"records"` // see Stats.Records
	BirthTime  int64             `json:"birth_time"`
	IsRestored bool              `json:"restored,omitempty"`
}

type logFile struct {
	fsutil.File
	sum       checksum
	pending   []byte // records that have not been written
	end       int64
	allocated int64
}

func logHeader(synced int64) []byte {
	return headerRecord(binary.BigEndian.AppendUint64([]byte{formatVersion}, uint64(synced)))
}

func (f *logFile) addMeta(meta logMeta) {
	encoded, _ := json.Marshal(meta) // these types cannot fail
	f.pending = f.sum.appendRecord(f.pending, []byte{kindMeta}, encoded)
}

func (f *logFile) addEntry(e *raft.Log) {
	head := append(make([]byte, 0, entryHead), kindEntry)
	for _, n := range []uint64{e.Index, e.Term, uint64(e.AppendedAt.UnixMilli())} {
		head = binary.BigEndian.AppendUint64(head, n)
	}
	f.pending = f.sum.appendRecord(f.pending, append(head, byte(e.Type)), e.Data)
}

func (f *logFile) addTruncation(from uint64) {
	f.pending = f.sum.appendRecord(f.pending, binary.BigEndian.AppendUint64([]byte{kindTruncate}, from), nil)
}

// flush makes the pending records durable.
func (f *logFile) flush(sync SyncFunc) error {
	data, offset := f.pending, f.end
	f.pending = nil
	f.end += int64(len(data))
	if f.end > f.allocated {
		data = append(data, make([]byte, growthStep)...)
		f.allocated = f.end + growthStep
	}
	if _, err := f.WriteAt(data, offset); err != nil {
		return err
	}
	if err := sync(f.File); err != nil {
		return err
	}
	// The header must not reach the disk before the records. It needs no sync, because an outdated header is still
	// valid.
	_, err := f.WriteAt(logHeader(f.end), 0)
	return err
}

// readLog reads a log file into c. After an error, c has everything that precedes the damage.
func (c *Contents) readLog(from io.Reader) error {
	r := newRecordReader(logName, from)
	header, err := r.header()
	if err != nil {
		return err
	}
	if len(header) != 1+8 || header[0] != formatVersion {
		return ErrNewerFormat
	}
	synced := int64(binary.BigEndian.Uint64(header[1:]))
	for {
		c.tail = logTail{synced: min(synced, r.offset), end: r.offset, sum: r.sum}
		payload, err := r.next()
		if errors.Is(err, ErrUntrusted) && r.offset >= synced && c.meta.Disk != "" {
			return nil
		}
		if err != nil {
			return err
		}
		if !c.applyRecord(payload) {
			return damaged("the log has an unexpected record before byte %d", r.offset)
		}
	}
}

func (c *Contents) applyRecord(p []byte) (ok bool) {
	c.meta.Records++
	switch {
	case len(p) > 0 && p[0] == kindMeta:
		return json.Unmarshal(p[1:], &c.meta) == nil
	case len(p) == 1+8 && p[0] == kindTruncate:
		c.entries = c.entries.before(binary.BigEndian.Uint64(p[1:]))
		return true
	case len(p) >= entryHead && p[0] == kindEntry && c.entries.continuesAt(binary.BigEndian.Uint64(p[1:])):
		c.entries = append(c.entries, &raft.Log{
			Index:      binary.BigEndian.Uint64(p[1:]),
			Term:       binary.BigEndian.Uint64(p[9:]),
			AppendedAt: time.UnixMilli(int64(binary.BigEndian.Uint64(p[17:]))),
			Type:       raft.LogType(p[25]),
			Data:       bytes.Clone(p[entryHead:]),
		})
		return true
	}
	return false
}
