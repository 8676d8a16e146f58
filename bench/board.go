package main

import (
	"encoding/binary"
	"fmt"
	"os"
	"sync/atomic"
	"unsafe"

	"golang.org/x/sys/unix"
)

// A board is memory that the processes of one measurement share, where each subscriber
// notes how far it is. By that a publisher learns it in the same way whatever carries the
// messages, and nothing has to travel back. c/fanout.h has the same.
type board [maxSubscribers]slot

const maxSubscribers = 64

// boardFile is the descriptor by which every process of a measurement has it.
const boardFile = 3

// slot is one subscriber's, a cache line.
type slot struct {
	count atomic.Uint64 // messages; exact when a mark has just come
	mark  atomic.Uint64 // the last mark
	at    atomic.Int64  // when it came, by monotonic
	_     [40]byte
}

// newBoard makes a board for the processes to come.
func newBoard() (*os.File, error) {
	fd, err := unix.MemfdCreate("board", unix.MFD_CLOEXEC)
	if err != nil {
		return nil, err
	}
	f := os.NewFile(uintptr(fd), "board")
	return f, f.Truncate(int64(unsafe.Sizeof(board{})))
}

// openBoard finds the board of the process that started this one.
func openBoard() (*board, error) {
	memory, err := unix.Mmap(boardFile, 0, int(unsafe.Sizeof(board{})), unix.PROT_READ|unix.PROT_WRITE, unix.MAP_SHARED)
	if err != nil {
		return nil, fmt.Errorf("board: %w", err)
	}
	return (*board)(unsafe.Pointer(&memory[0])), nil
}

// A body begins with 0; or it is a mark, with 1 and the mark's number.

func markBody(size int, number uint64) []byte { return lastBody(size, number) }

// noteEvery is after how many messages a subscriber notes how many they are.
const noteEvery = 16

// taker is one subscriber's end: what it does with each message. It is used by one
// goroutine at a time.
type taker struct {
	*slot
	n uint64
}

func (k *taker) take(body []byte) {
	if body[0] == 0 {
		if k.n++; k.n%noteEvery == 0 {
			k.count.Store(k.n)
		}
		return
	}
	if number := binary.LittleEndian.Uint64(body[1:]); number > k.mark.Load() {
		k.count.Store(k.n)
		k.at.Store(monotonic())
		k.mark.Store(number)
	}
}
