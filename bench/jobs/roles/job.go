package roles

import (
	"bytes"
	"encoding/binary"
	"math/rand/v2"
	"time"
)

// MinSize is the size of a job's header, which has the job's number and the time of its put.
const MinSize = 16

// fillings is the number of different fillings. Consecutive jobs differ, so that a mix of two bodies is detected.
const fillings = 251

// format encodes and checks jobs of one size. The header is followed by incompressible bytes.
type format struct {
	size  int
	noise []byte
}

func newFormat(size int) format {
	noise := make([]byte, size+fillings)
	_, _ = rand.NewChaCha8([32]byte{}).Read(noise) // never fails, and is the same in both processes
	return format{size: size, noise: noise}
}

func (f format) filling(number int) []byte {
	return f.noise[uint(number)%fillings:][:f.size-MinSize]
}

// encode overwrites buffer with a job that is put now.
func (f format) encode(buffer []byte, number int) []byte {
	body := binary.BigEndian.AppendUint64(buffer[:0], uint64(number))
	body = binary.BigEndian.AppendUint64(body, uint64(time.Now().UnixNano()))
	return append(body, f.filling(number)...)
}

func (f format) decode(body []byte) (number int, put time.Time, isIntact bool) {
	if len(body) < MinSize {
		return -1, time.Time{}, false
	}
	number = int(binary.BigEndian.Uint64(body))
	put = time.Unix(0, int64(binary.BigEndian.Uint64(body[8:])))
	return number, put, bytes.Equal(body[MinSize:], f.filling(number))
}
