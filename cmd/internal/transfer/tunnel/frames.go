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

// A unix socket cannot tell an orderly end from a killed process. So bytes between a command and its agent travel
// in frames: a kind, the size in two bytes, and the content.
const (
	frameData  = 'd'
	frameEnd   = 'e' // of the sender's direction
	frameFault = 'f' // an api.Fault in JSON; the last frame

	frameHead = 3
	maxFrame  = math.MaxUint16
)

// ErrControlClosed means that the command or the agent at the other end of the control socket has gone without a word.
var ErrControlClosed = errors.New("the control socket was closed")

// framedEnd is a control connection that carries frames.
type framedEnd struct {
	control net.Conn

	in        *bufio.Reader
	left      int        // of the data frame that is being read
	hasEnded  bool       // Read has returned io.EOF
	peerFault *api.Fault // by the other side

	writeFailed bool // a write has failed, perhaps within a frame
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

// readHead begins a data frame, or returns the error that another frame stands for.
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

// faultTimeout is how long a fault waits for room in the control socket, or for its last bytes.
const faultTimeout = 100 * time.Millisecond

func (f *framedEnd) finish(_ context.Context, failure error) {
	_ = f.control.SetDeadline(time.Now().Add(faultTimeout))
	if fault, ok := errors.AsType[*api.Fault](failure); ok && !f.writeFailed && fault != f.peerFault {
		text, _ := json.Marshal(fault) // it cannot fail
		_ = f.writeFrame(frameFault, text[:min(len(text), maxFrame)])
	}
	if f.hasEnded && failure == ErrControlClosed { // no Read has looked for the reason
		_ = f.readHead()
	}
	_ = f.control.Close()
}
