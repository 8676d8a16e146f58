package socket

import (
	"encoding/binary"
	"errors"
	"io"
	"net"
	"time"

	"github.com/parley-mesh/parley/internal/net/underlay"
)

// A connection is passed to another process as its descriptor, so that it survives a restart of the agent. The
// descriptor is attached to an eight-byte message, which holds underlay.Spliced.OnwardRoundTrip in nanoseconds, or
// notSpliced.
//
// The receiver acknowledges each descriptor with one byte, the receipt. The sender keeps its own copy open until then,
// because macOS can break a socket whose only descriptor is in transit.
const (
	passSize   = 8
	notSpliced = -1
)

// HeaderReceipts must be set in a request for descriptors, because an agent of 7218594 reads no receipts without it.
const HeaderReceipts = "Parley-Receipts"

// ErrNoDescriptor means that bytes arrived without their descriptor, as through a socket that ssh forwards.
var ErrNoDescriptor = errors.New("the control socket passed no descriptor")

func CanPass(conn net.Conn) bool {
	tcp, _ := unwrap(conn)
	return PassesDescriptors && tcp != nil
}

// Pass gives conn to the process at the other end of control, which calls [Take]. The caller must call [AwaitReceipt]
// and then close conn.
func Pass(control, conn net.Conn) error {
	tcp, onward := unwrap(conn)
	unix, ok := control.(*net.UnixConn)
	if tcp == nil || !ok {
		return errors.ErrUnsupported
	}
	return writeSocket(unix, binary.BigEndian.AppendUint64(nil, uint64(onward)), tcp)
}

func AwaitReceipt(control net.Conn) error {
	_, err := io.ReadFull(control, make([]byte, 1))
	return err
}

func Take(control *net.UnixConn) (net.Conn, error) {
	var message [passSize]byte
	conn, err := readSocket(control, message[:])
	if err != nil {
		return nil, err
	}
	_, _ = control.Write([]byte{0}) // the receipt; conn works even if the sender has exited
	if onward := time.Duration(binary.BigEndian.Uint64(message[:])); onward != notSpliced {
		return &underlay.Spliced{Conn: conn, OnwardRoundTrip: onward}, nil
	}
	return conn, nil
}

func unwrap(conn net.Conn) (tcp *net.TCPConn, onward time.Duration) {
	onward = notSpliced
	if s, ok := conn.(*underlay.Spliced); ok {
		conn, onward = s.Conn, s.OnwardRoundTrip
	}
	tcp, _ = conn.(*net.TCPConn)
	return tcp, onward
}
