package mapfile

import (
	"bufio"
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"iter"
	"slices"
)

// A file starts with the line "parley-map 1", followed by 8 bytes with the file's size at the time it was renamed
// into place. A crash cannot tear the data up to that size. Numbers are big-endian, and checksums are CRC-32 (IEEE).
// Each chunk is stored in a frame with these fields and sizes:
//
//	4  L
//	4  the checksum of the chunk
//	4  the checksum of those 8 bytes
//	L  the chunk
//	1  a line feed
const (
	firstLine = "parley-map 1\n"
	fileHead  = len(firstLine) + 8
	frameHead = 4 + 4 + 4
	frameEnd  = '\n'
)

var (
	errLater   = errors.New("the file was written by a newer release; run that release, or move the file away")
	errDamaged = errors.New("the file is damaged")
	errTorn    = errors.New("the last write to the file was incomplete")
)

func headOf(size int64) []byte { return binary.BigEndian.AppendUint64([]byte(firstLine), uint64(size)) }

func writeFrames(w io.Writer, chunks iter.Seq[[]byte]) (size int64, err error) {
	var frame []byte
	for chunk := range chunks {
		frame = slices.Grow(frame[:0], frameHead+len(chunk)+1)
		frame = binary.BigEndian.AppendUint32(frame, uint32(len(chunk)))
		frame = binary.BigEndian.AppendUint32(frame, crc32.ChecksumIEEE(chunk))
		frame = binary.BigEndian.AppendUint32(frame, crc32.ChecksumIEEE(frame))
		frame = append(append(frame, chunk...), frameEnd)
		if _, err := w.Write(frame); err != nil {
			return 0, err
		}
		size += int64(len(frame))
	}
	return size, nil
}

// scan calls take for each chunk in a file of the given size, and returns the size excluding any torn tail.
//
// It returns errLater, an I/O error, or errDamaged, which also covers a chunk that take rejects.
func scan(file io.ReaderAt, size int64, take func(chunk []byte) error) (intact int64, err error) {
	r := reader{in: bufio.NewReader(io.NewSectionReader(file, 0, size)), left: size}
	sealed, err := r.readHead()
	if err != nil {
		return 0, err
	}
	for {
		intact = size - r.left
		chunk, err := r.readFrame()
		switch {
		case err == errTorn && uint64(intact) >= sealed:
			return intact, nil
		case err == errTorn, err == errDamaged, err == nil && take(chunk) != nil:
			return 0, fmt.Errorf("%w after byte %d", errDamaged, intact)
		case err != nil:
			return 0, err
		}
	}
}

type reader struct {
	in     *bufio.Reader
	left   int64
	buffer []byte
}

// read returns the next size bytes, which are valid until the next call, or errTorn if the file is too short.
func (r *reader) read(size int64) ([]byte, error) {
	if size > r.left {
		return nil, errTorn
	}
	if size > int64(len(r.buffer)) {
		r.buffer = make([]byte, size)
	}
	r.left -= size
	_, err := io.ReadFull(r.in, r.buffer[:size])
	return r.buffer[:size], err
}

func (r *reader) readHead() (sealed uint64, err error) {
	head, err := r.read(min(int64(fileHead), r.left))
	if err != nil {
		return 0, err
	}
	if len(head) == fileHead && bytes.HasPrefix(head, []byte(firstLine)) {
		return binary.BigEndian.Uint64(head[len(firstLine):]), nil
	}
	var version int
	if _, err := fmt.Sscanf(string(head), "parley-map %d\n", &version); err == nil && version > 1 {
		return 0, errLater
	}
	return 0, fmt.Errorf("%w: it begins with %q", errDamaged, head)
}

// readFrame returns the next chunk. It returns errTorn for an incomplete frame, and also at the end of the file.
func (r *reader) readFrame() ([]byte, error) {
	head, err := r.read(frameHead)
	if err != nil {
		return nil, err
	}
	if crc32.ChecksumIEEE(head[:8]) != binary.BigEndian.Uint32(head[8:]) {
		return nil, r.diagnose(head)
	}
	size, sum := int64(binary.BigEndian.Uint32(head)), binary.BigEndian.Uint32(head[4:])
	body, err := r.read(size + 1)
	if err != nil {
		return nil, err
	}
	if body[size] != frameEnd || crc32.ChecksumIEEE(body[:size]) != sum {
		return nil, r.diagnose(body)
	}
	return body[:size], nil
}

// diagnose classifies the invalid bytes in wrong as a torn write or as damage. A power cut can leave zeros at the end
// of a file, so it reports a torn write if the last invalid byte and all later bytes are zero.
func (r *reader) diagnose(wrong []byte) (err error) {
	for b := wrong[len(wrong)-1]; b == 0; {
		b, err = r.in.ReadByte()
		if err == io.EOF {
			return errTorn
		}
		if err != nil {
			return err
		}
	}
	return errDamaged
}
