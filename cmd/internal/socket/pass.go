package socket

import (
	"encoding/binary"
	"errors"
	"net"
	"time"

	"github.com/parley-mesh/parley/internal/underlay"
)

// A connection is passed to another process as its descriptor, attached to eight bytes: underlay.Spliced.Beyond in
// nanoseconds, or notSpliced. The agent is then out of its way, and may even restart.
const (
	passSize   = 8
	notSpliced = -1
)

// ErrNoDescriptor means that bytes arrived without their descriptor, as through a socket that ssh forwards.
var ErrNoDescriptor = errors.New("the control socket passed no descriptor")

// CanPass reports whether [Pass] can give conn to another process.
func CanPass(conn net.Conn) bool {
	tcp, _ := unwrap(conn)
	return PassesDescriptors && tcp != nil
}

// Pass gives conn to the process at the other end of control, which calls [Take]. The caller still closes conn.
func Pass(control, conn net.Conn) error {
	tcp, beyond := unwrap(conn)
	unix, ok := control.(*net.UnixConn)
	if tcp == nil || !ok {
		return errors.ErrUnsupported
	}
	return writeSocket(unix, binary.BigEndian.AppendUint64(nil, uint64(beyond)), tcp)
}

// Take waits for the next connection that is passed over control.
func Take(control *net.UnixConn) (net.Conn, error) {
	var message [passSize]byte
	conn, err := readSocket(control, message[:])
	if err != nil {
		return nil, err
	}
	if beyond := time.Duration(binary.BigEndian.Uint64(message[:])); beyond != notSpliced {
		return &underlay.Spliced{Conn: conn, Beyond: beyond}, nil
	}
	return conn, nil
}

// unwrap returns the system's socket under conn, or nil.
func unwrap(conn net.Conn) (tcp *net.TCPConn, beyond time.Duration) {
	beyond = notSpliced
	if s, ok := conn.(*underlay.Spliced); ok {
		conn, beyond = s.Conn, s.Beyond
	}
	tcp, _ = conn.(*net.TCPConn)
	return tcp, beyond
}
