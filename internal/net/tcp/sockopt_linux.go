//go:build linux && !386

package tcp

import (
	"math"
	"net"
	"syscall"
	"time"
	"unsafe"

	"github.com/parley-mesh/parley/internal/net/underlay"
)

// Socket options that package syscall lacks.
const (
	ipBindAddressNoPort = 24
	tcpUserTimeout      = 18
	tcpNotSentLowat     = 25
)

// unsentLimit limits the unsent bytes in the kernel, which cannot be requeued if the connection breaks. Setting the
// send buffer size instead would disable autotuning. On loopback, 512 KiB costs no throughput, whereas 256 KiB costs
// an eighth.
const unsentLimit = 512 << 10

// socketOptions returns a Control function that sets the options on a best-effort basis. Accepted sockets inherit the
// listener's options.
func socketOptions(userTimeout time.Duration) controlFunc {
	return func(_, _ string, c syscall.RawConn) error {
		_ = c.Control(func(fd uintptr) {
			_ = syscall.SetsockoptInt(int(fd), syscall.IPPROTO_TCP, tcpNotSentLowat, unsentLimit)
			if userTimeout > 0 {
				_ = syscall.SetsockoptInt(int(fd), syscall.IPPROTO_TCP, tcpUserTimeout, int(userTimeout.Milliseconds()))
			}
		})
		return nil
	}
}

// deferPortChoice extends control, which may be nil, so that a bound socket gets its port when it connects. Otherwise
// each connection would reserve one of the few thousand local ports for itself, even after it has closed.
func deferPortChoice(control controlFunc) controlFunc {
	return func(network, address string, c syscall.RawConn) error {
		_ = c.Control(func(fd uintptr) { _ = syscall.SetsockoptInt(int(fd), syscall.IPPROTO_IP, ipBindAddressNoPort, 1) })
		if control == nil {
			return nil
		}
		return control(network, address, c)
	}
}

// tcpInfo is the beginning of the kernel's struct tcp_info.
type tcpInfo struct {
	state, _, retransmits, probes, _, _, _, _ uint8
	_, _, _, _                                uint32
	_, _, _, _, _                             uint32
	_, _, sinceData, sinceAck/* in milliseconds */ uint32
	_, _, rtt /* in microseconds */, _, _, _, _, _, _, _, _ uint32
	_, _, bytesAcked, _                                     uint64
	_, _, _, minRTT/* in microseconds */ uint32
}

// kernelInfo returns a connection's TCP_INFO and the number of valid bytes in it.
func kernelInfo(conn net.Conn) (info tcpInfo, size uintptr) {
	c := socketOf(conn)
	if c == nil {
		return info, 0
	}
	raw, err := c.SyscallConn()
	if err != nil {
		return info, 0
	}
	length := uint32(unsafe.Sizeof(info))
	var errno syscall.Errno
	err = raw.Control(func(fd uintptr) {
		_, _, errno = syscall.Syscall6(syscall.SYS_GETSOCKOPT, fd, syscall.IPPROTO_TCP, syscall.TCP_INFO,
			uintptr(unsafe.Pointer(&info)), uintptr(unsafe.Pointer(&length)), 0)
	})
	if err != nil || errno != 0 {
		return info, 0
	}
	return info, uintptr(length)
}

// unanswered returns the time since the last acknowledgement if three retransmissions or window probes have gone
// unanswered, and otherwise 0. A live peer that is not reading still answers the probes.
func unanswered(conn net.Conn) time.Duration {
	info, size := kernelInfo(conn)
	if size <= unsafe.Offsetof(info.sinceAck) {
		return 0
	}
	return info.unanswered()
}

func (info *tcpInfo) unanswered() time.Duration {
	if max(info.retransmits, info.probes) < 3 {
		return 0
	}
	// Return at least 1 ms, because 0 means healthy, and any segment from the peer can reset sinceAck without
	// acknowledging anything.
	return time.Duration(max(info.sinceAck, 1)) * time.Millisecond
}

// sinceData returns the time since data last arrived on conn, or since it was established. It is 0 if unknown.
func sinceData(conn net.Conn) time.Duration {
	info, _ := kernelInfo(conn)
	return time.Duration(info.sinceData) * time.Millisecond
}

func kernelRetransmissions(conn net.Conn) int {
	info, _ := kernelInfo(conn)
	return int(max(info.retransmits, info.probes))
}

// IsClosed reports whether the connection was reset, has timed out, or was closed by both sides.
func IsClosed(conn net.Conn) bool {
	const tcpClose = 7
	info, _ := kernelInfo(conn)
	return info.state == tcpClose
}

// kernelProgress returns the kernel's delivery statistics for a connection. They are complete since Linux 4.6.
func kernelProgress(conn net.Conn) (p underlay.Progress, known bool) {
	info, size := kernelInfo(conn)
	if size <= unsafe.Offsetof(info.minRTT) {
		return p, false
	}
	p.Acknowledged, p.Unanswered = info.bytesAcked, info.unanswered()
	p.Pending = sendQueue(socketOf(conn))
	p.RoundTrip = time.Duration(info.rtt) * time.Microsecond
	if info.minRTT != math.MaxUint32 {
		p.MinRoundTrip = time.Duration(info.minRTT) * time.Microsecond
	}
	return p, true
}

// sendQueue returns the bytes that were written and are not acknowledged (SIOCOUTQ; see tcp(7)).
func sendQueue(conn *net.TCPConn) int {
	var bytes int32
	if raw, err := conn.SyscallConn(); err == nil {
		_ = raw.Control(func(fd uintptr) {
			_, _, _ = syscall.Syscall(syscall.SYS_IOCTL, fd, syscall.TIOCOUTQ, uintptr(unsafe.Pointer(&bytes)))
		})
	}
	return int(bytes)
}
