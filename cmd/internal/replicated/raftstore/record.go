package raftstore

import (
	"bufio"
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
)

// ErrUntrusted means that a voter's files may lack something that it has acknowledged. The server must never vote with
// these files again.
var ErrUntrusted = errors.New("the files cannot be trusted")

func damaged(format string, args ...any) error {
	return untrustedError(fmt.Sprintf(format, args...))
}

type untrustedError string

func (e untrustedError) Error() string { return string(e) }
func (untrustedError) Unwrap() error   { return ErrUntrusted }

const recordPrefix = 8

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// checksum is the running CRC of a sequence of records. Chaining the CRC detects missing and misplaced records.
type checksum uint32

func (c *checksum) add(parts ...[]byte) {
	for _, part := range parts {
		*c = checksum(crc32.Update(uint32(*c), castagnoli, part))
	}
}

func (c *checksum) appendRecord(b, head, body []byte) []byte {
	b = binary.BigEndian.AppendUint32(b, uint32(len(head)+len(body)))
	c.add(b[len(b)-4:], head, body)
	b = binary.BigEndian.AppendUint32(b, uint32(*c))
	return append(append(b, head...), body...)
}

func headerRecord(payload []byte) []byte { return new(checksum).appendRecord(nil, payload, nil) }

type recordReader struct {
	name    string // the file's name, for errors
	from    *bufio.Reader
	offset  int64
	sum     checksum
	payload bytes.Buffer
}

func newRecordReader(name string, from io.Reader) *recordReader {
	return &recordReader{name: name, from: bufio.NewReaderSize(from, 64<<10)}
}

// next returns a payload, which is valid until the following call. The end of the file is reported as damage.
func (r *recordReader) next() ([]byte, error) {
	var prefix [recordPrefix]byte
	r.payload.Reset()
	_, err := io.ReadFull(r.from, prefix[:])
	// Do not preallocate the payload, because its length is not verified yet.
	if err == nil {
		_, err = io.CopyN(&r.payload, r.from, int64(binary.BigEndian.Uint32(prefix[:])))
	}
	if errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) {
		return nil, damaged("the %s is truncated or damaged at byte %d", r.name, r.offset)
	}
	if err != nil {
		return nil, err
	}
	r.sum.add(prefix[:4], r.payload.Bytes())
	if uint32(r.sum) != binary.BigEndian.Uint32(prefix[4:]) {
		return nil, damaged("the %s is damaged at byte %d", r.name, r.offset)
	}
	r.offset += int64(recordPrefix + r.payload.Len())
	return r.payload.Bytes(), nil
}

func (r *recordReader) header() ([]byte, error) {
	payload, err := r.next()
	r.sum = 0
	return payload, err
}
