package tunnel

import (
	"bufio"
	"context"
	"encoding/binary"
	"encoding/json"
	"errors"
	"io"
	"math"
	"net"
	"time"

	"github.com/parley-mesh/parley/internal/control/api"
)

// A Unix socket cannot distinguish a clean close from a killed process, so data between a command and its agent is
// framed. A frame is a kind byte, a two-byte size, and the content.
const (
	frameData  = 'd'
	frameEnd   = 'e' // the sender has half-closed
	frameFault = 'f' // an api.Fault in JSON; the last frame

	frameHead = 3
	maxFrame  = math.MaxUint16
)

// ErrControlClosed means that the command or agent at the other end of the control socket disconnected without giving
// a reason.
var ErrControlClosed = errors.New("the control socket was closed")

type framedEnd struct {
	control net.Conn

	in        *bufio.Reader
	left      int // unread bytes in the current data frame
	hasEnded  bool
	peerFault *api.Fault

	writeFailed bool // a write failed, possibly in the middle of a frame
}

func newFramedEnd(control net.Conn) *framedEnd {
	return &framedEnd{control: control, in: bufio.NewReaderSize(control, 256)}
}

func (f *framedEnd) Read(b []byte) (int, error) {
	for f.left == 0 {
		if err := f.readHead(); err != nil {
			return 0, err
		}
	}
	n, err := f.in.Read(b[:min(len(b), f.left)])
	f.left -= n
	if err != nil {
		return n, ErrControlClosed
	}
	return n, nil
}

// readHead reads a frame header. It returns nil for a data frame, and the corresponding error for any other frame.
func (f *framedEnd) readHead() error {
	var head [frameHead]byte
	if _, err := io.ReadFull(f.in, head[:]); err != nil {
		return ErrControlClosed
	}
	size := int(binary.BigEndian.Uint16(head[1:]))
	switch head[0] {
	case frameData:
		f.left = size
		return nil
	case frameEnd:
		f.hasEnded = true
		return io.EOF
	case frameFault:
		var fault api.Fault
		if json.NewDecoder(io.LimitReader(f.in, int64(size))).Decode(&fault) == nil {
			f.peerFault = api.NewFault(fault.Code, "", fault.Message, nil)
			return f.peerFault
		}
	}
	return errors.New("received a malformed frame on the control socket")
}

func (f *framedEnd) Write(b []byte) (written int, _ error) {
	for written < len(b) {
		part := b[written:min(len(b), written+maxFrame)]
		if err := f.writeFrame(frameData, part); err != nil {
			return written, err
		}
		written += len(part)
	}
	return written, nil
}

func (f *framedEnd) writeFrame(kind byte, content []byte) error {
	frame := net.Buffers{binary.BigEndian.AppendUint16([]byte{kind}, uint16(len(content))), content}
	if _, err := frame.WriteTo(f.control); err != nil {
		f.writeFailed = true
		return ErrControlClosed
	}
	return nil
}

func (f *framedEnd) closeWrite() error { return f.writeFrame(frameEnd, nil) }

func (f *framedEnd) poller() func([]byte) (int, error) { return nil }

func (f *framedEnd) wire() net.Conn { return f.control }

func (f *framedEnd) lost(error) error { return ErrControlClosed }

func (f *framedEnd) interrupt() { _ = f.control.SetDeadline(past) }

const faultTimeout = 100 * time.Millisecond

func (f *framedEnd) finish(_ context.Context, failure error) {
	_ = f.control.SetDeadline(time.Now().Add(faultTimeout))
	if fault, ok := errors.AsType[*api.Fault](failure); ok && !f.writeFailed && fault != f.peerFault {
		text, _ := json.Marshal(fault)
		_ = f.writeFrame(frameFault, text[:min(len(text), maxFrame)])
	}
	if f.hasEnded && failure == ErrControlClosed { // Read has stopped at EOF, so look for a fault frame here
		_ = f.readHead()
	}
	_ = f.control.Close()
}
