package localuser

import (
	"encoding/binary"
	"fmt"
	"net/netip"
	"syscall"
)

// Supported reports whether this system can identify the owner of a TCP socket.
const Supported = true

// sockDiagByFamily is the type of a request, which package syscall lacks.
const sockDiagByFamily = 20

// These are the structures of sock_diag(7). Ports and addresses are in network byte order.
type (
	socketID struct {
		LocalPort, RemotePort [2]byte
		Local, Remote         [16]byte
		Interface             uint32
		Cookie                [2]uint32
	}
	request struct {
		Header           syscall.NlMsghdr
		Family, Protocol uint8
		_                [6]byte
		ID               socketID
	}
	response struct {
		Header syscall.NlMsghdr
		Errno  int32 // only in an NLMSG_ERROR; otherwise, these bytes hold the socket's family and state
		ID     socketID
		_      [3]uint32
		UID    uint32
		Inode  uint32
	}
)

// owner returns the user of the TCP socket with the given addresses. A remote port of 0 selects the listener.
func owner(local, remote netip.AddrPort) (uid int, err error) {
	const anyCookie = ^uint32(0)
	req := request{Family: syscall.AF_INET6, Protocol: syscall.IPPROTO_TCP, ID: socketID{Cookie: [2]uint32{anyCookie, anyCookie}}}
	req.Header = syscall.NlMsghdr{Len: uint32(binary.Size(req)), Type: sockDiagByFamily, Flags: syscall.NLM_F_REQUEST}
	if local.Addr().Is4() {
		req.Family = syscall.AF_INET
	}
	binary.BigEndian.PutUint16(req.ID.LocalPort[:], local.Port())
	binary.BigEndian.PutUint16(req.ID.RemotePort[:], remote.Port())
	copy(req.ID.Local[:], local.Addr().AsSlice())
	copy(req.ID.Remote[:], remote.Addr().AsSlice())

	found, err := ask(req)
	switch {
	case err == syscall.ENOENT:
		return 0, ErrClosed
	case err != nil:
		return 0, fmt.Errorf("the kernel does not report the owner of %v (sock_diag): %w", local, err)
	// The kernel reports a closed socket as root's, and falls back to a listener if it finds no connection.
	case found.Inode == 0, found.ID.RemotePort != req.ID.RemotePort:
		return 0, ErrClosed
	}
	return int(found.UID), nil
}

// ask does not block, because the kernel answers before the write returns.
func ask(req request) (found response, err error) {
	fd, err := syscall.Socket(syscall.AF_NETLINK, syscall.SOCK_DGRAM|syscall.SOCK_CLOEXEC|syscall.SOCK_NONBLOCK, syscall.NETLINK_INET_DIAG)
	if err != nil {
		return found, err
	}
	defer syscall.Close(fd)
	message, _ := binary.Append(nil, binary.NativeEndian, req) // cannot fail for a struct of fixed size
	if _, err := syscall.Write(fd, message); err != nil {
		return found, err
	}
	message = make([]byte, binary.Size(found)) // the rest of the response is discarded
	if _, err := syscall.Read(fd, message); err != nil {
		return found, err
	}
	_, err = binary.Decode(message, binary.NativeEndian, &found)
	if found.Header.Type == syscall.NLMSG_ERROR {
		return found, syscall.Errno(-found.Errno)
	}
	return found, err
}
