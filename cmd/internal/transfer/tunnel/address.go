package tunnel

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/net/sockerr"
)

// Address is where a local program listens or connects: a TCP port, or a unix socket.
type Address struct {
	Path string // set for a Unix socket
	Host string // empty means loopback, both IPv4 and IPv6
	Port uint16
}

const (
	loopback4 = "127.0.0.1"
	loopback6 = "::1"

	addressForms = "use PORT, HOST:PORT, or the path of a Unix socket such as ./app.sock"
)

// ParseAddress parses PORT, HOST:PORT, or a socket path, which must contain a slash or start with "unix:".
func ParseAddress(text string) (Address, error) {
	text = strings.TrimPrefix(strings.TrimSpace(text), "tcp://")
	if path, ok := strings.CutPrefix(text, "unix:"); ok {
		return parsePath(strings.TrimPrefix(path, "//"))
	}
	if strings.Contains(text, "://") {
		return Address{}, fmt.Errorf("%q is a URL; %s", text, addressForms)
	}
	if strings.ContainsAny(text, `/\`) {
		return parsePath(text)
	}
	host, port, err := net.SplitHostPort(text)
	if err != nil {
		port = text
	}
	number, err := strconv.ParseUint(port, 10, 16)
	if err != nil {
		return Address{}, fmt.Errorf("%q is not a port up to 65535; %s", port, addressForms)
	}
	switch host {
	case "localhost":
		host = ""
	case "*":
		host = "0.0.0.0"
	}
	return Address{Host: host, Port: uint16(number)}, nil
}

func parsePath(path string) (Address, error) {
	if limit := len(syscall.RawSockaddrUnix{}.Path) - 1; path == "" || len(path) > limit {
		return Address{}, fmt.Errorf("the path %q is %d bytes, but a Unix socket path must be 1 to %d", path, len(path), limit)
	}
	return Address{Path: path}, nil
}

func (a Address) String() string {
	switch {
	case a.Path != "":
		return a.Path
	case a.Host == "":
		return a.at("localhost")
	}
	return a.at(a.Host)
}

// isFile reports whether a is a unix socket in the file system. An abstract socket, "@NAME", has no owner or mode.
func (a Address) isFile() bool { return a.Path != "" && a.Path[0] != '@' && a.Path[0] != 0 }

func (a Address) at(host string) string { return net.JoinHostPort(host, strconv.Itoa(int(a.Port))) }

// ReachTime is how long a program may take to accept a connection. It allows for three lost SYNs, and expires before
// the calling node's timeout.
const ReachTime = 8 * time.Second

// Reason is an error that explains why a program was not reached. It is a string so that it can be sent as text and
// still be compared with ErrNoFiles.
type Reason string

func (r Reason) Error() string { return string(r) }

const (
	// ErrNoFiles means that the dialing process has too many open files. The program itself may be healthy.
	ErrNoFiles = Reason("the process that offers the port has too many open files; " + sockerr.RaiseFiles)

	errSilent = Reason("it does not respond")
)

// Dial connects to the program at a. The error is sent to a caller on another node, so it does not reveal the
// address.
func (a Address) Dial(ctx context.Context) (End, error) {
	conn, err := a.dial(ctx)
	if err == nil {
		return Socket(conn), nil
	}
	if sockerr.NoFiles(err) {
		return nil, ErrNoFiles
	}
	if errno, ok := errors.AsType[syscall.Errno](err); ok && !errno.Timeout() {
		return nil, errno
	}
	if errors.As(err, new(*net.DNSError)) {
		return nil, errors.New("its host name does not resolve")
	}
	return nil, errSilent
}

func (a Address) dial(ctx context.Context) (net.Conn, error) {
	var dialer net.Dialer
	switch {
	case a.Path != "":
		return dialUnix(ctx, a.Path)
	case a.Host != "":
		return dialer.DialContext(ctx, "tcp", a.at(a.Host))
	}
	conn, err := dialer.DialContext(ctx, "tcp", a.at(loopback4))
	if sockerr.Refused(err) {
		if conn, err := dialer.DialContext(ctx, "tcp", a.at(loopback6)); err == nil {
			return conn, nil
		}
	}
	return conn, err
}

// dialUnix retries while the program's backlog is full, to match the behavior of TCP.
func dialUnix(ctx context.Context, path string) (net.Conn, error) {
	pause := await.Backoff{Min: time.Millisecond, Max: 100 * time.Millisecond}
	for {
		conn, err := new(net.Dialer).DialContext(ctx, "unix", path)
		if !errors.Is(err, syscall.EAGAIN) || !pause.Sleep(ctx) {
			return conn, err
		}
	}
}

// listen opens the listeners for a. A loopback port gets both IPv4 and IPv6, because programs resolve "localhost"
// differently.
func (a Address) listen() ([]net.Listener, error) {
	first, err := a.listenFirst()
	if err != nil {
		return nil, err
	}
	if a.Host != "" || a.Port == 0 {
		return []net.Listener{first}, nil
	}
	second, err := net.Listen("tcp", a.at(loopback6))
	switch {
	case err == nil:
		return []net.Listener{first, second}, nil
	case sockerr.InUse(err): // "localhost" would lead to another program
		_ = first.Close()
		return nil, err
	}
	return []net.Listener{first}, nil // the host has no IPv6
}

func (a Address) listenFirst() (net.Listener, error) {
	switch {
	case a.Path != "":
		removeIfStale(a.Path)
		return net.Listen("unix", a.Path)
	case a.Host != "":
		return net.Listen("tcp", a.at(a.Host))
	}
	return net.Listen("tcp", a.at(loopback4))
}

func removeIfStale(path string) {
	if info, err := os.Lstat(path); err != nil || info.Mode().Type() != fs.ModeSocket {
		return
	}
	conn, err := net.DialTimeout("unix", path, time.Second)
	if err == nil {
		_ = conn.Close()
	}
	if sockerr.Refused(err) {
		_ = os.Remove(path) // if this fails, Listen reports the error
	}
}
