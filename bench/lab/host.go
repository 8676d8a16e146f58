package main

import (
	"cmp"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"os/exec"
	"runtime"
	"sync/atomic"
	"syscall"

	"golang.org/x/sys/unix"
)

// A host is a network namespace with one TUN device.
//
// The namespace has no name: one thread of this process lives in it, and starts the host's processes.
// The kernel kills those when the thread ends, so not even kill -9 leaves any of it behind.
type host struct {
	device int // the descriptor of the TUN device
	thread int
	work   chan func()
	link   *duplex // nil: it is next to the others

	// The last bytes of its address, and of its NAT's. Without a NAT, public is 0.
	own, public atomic.Uint32

	silent    atomic.Bool  // nothing passes from or to it
	fromLinks atomic.Int64 // packets that hosts behind links have sent to it
}

// A host's addresses are its first plus a multiple of addressStep. Those of NATs begin at firstPublic.
const (
	addressStep = 10
	firstPublic = 100
)

// The main thread cannot end, so it must not become a host's.
func init() { runtime.LockOSThread() }

func address(host int) netip.Addr { return netip.AddrFrom4([4]byte{10, 77, 0, byte(host + 1)}) }

func newHost(index int, congestion string) (*host, error) {
	h := &host{device: -1, work: make(chan func())}
	h.own.Store(uint32(index + 1))
	go func() {
		runtime.LockOSThread() // for good: the thread ends when close ends this goroutine
		for f := range h.work {
			f()
		}
	}()
	if err := h.do(func() error { return h.setUp(address(index), congestion) }); err != nil {
		h.close()
		return nil, fmt.Errorf("make the host %s, which needs root and /dev/net/tun: %w", hostNames[index], err)
	}
	return h, nil
}

// do runs f in the host's namespace.
func (h *host) do(f func() error) error {
	result := make(chan error)
	h.work <- func() { result <- f() }
	return <-result
}

func (h *host) start(cmd *exec.Cmd) error {
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	return h.do(cmd.Start)
}

func (h *host) receive(p packet) {
	_, _ = unix.Write(h.device, p) // an error is a lost packet
}

// outerAddress returns the last byte of the address at which the others reach the host.
func (h *host) outerAddress() byte { return byte(cmp.Or(h.public.Load(), h.own.Load())) }

// takePublicAddress puts the host behind NAT, or gives its NAT another address.
func (h *host) takePublicAddress() {
	if !h.public.CompareAndSwap(0, firstPublic+h.own.Load()) {
		h.public.Add(addressStep)
	}
}

// move gives the host another address.
func (h *host) move() error {
	last := byte(h.own.Add(addressStep))
	return h.do(func() error { return configure(netip.AddrFrom4([4]byte{10, 77, 0, last})) })
}

// namespace returns the file that nsenter takes.
func (h *host) namespace() string {
	return fmt.Sprintf("/proc/%d/task/%d/ns/net", os.Getpid(), h.thread)
}

func (h *host) close() {
	close(h.work)
	_ = unix.Close(h.device)
}

func (h *host) setUp(addr netip.Addr, congestion string) error {
	if err := unix.Unshare(unix.CLONE_NEWNET); err != nil {
		return err
	}
	h.thread = unix.Gettid()

	// A connection must not learn from earlier ones.
	if err := os.WriteFile("/proc/sys/net/ipv4/tcp_no_metrics_save", []byte("1"), 0); err != nil {
		return err
	}
	if congestion != "" {
		if err := os.WriteFile("/proc/sys/net/ipv4/tcp_congestion_control", []byte(congestion), 0); err != nil {
			return err
		}
	}

	device, err := unix.Open("/dev/net/tun", unix.O_RDWR|unix.O_NONBLOCK|unix.O_CLOEXEC, 0)
	if err != nil {
		return err
	}
	h.device = device
	return errors.Join(
		setInterface(device, "wan", unix.TUNSETIFF, uint16(unix.IFF_TUN|unix.IFF_NO_PI|unix.IFF_VNET_HDR)),
		unix.IoctlSetInt(device, unix.TUNSETOFFLOAD, unix.TUN_F_CSUM|unix.TUN_F_TSO4),
		configure(addr),
	)
}

// configure brings the interfaces of the thread's namespace up, with addr in place of an earlier address.
func configure(addr netip.Addr) error {
	socket, err := unix.Socket(unix.AF_INET, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return err
	}
	defer unix.Close(socket)
	return errors.Join(
		setInterface(socket, "wan", unix.SIOCSIFADDR, addr.AsSlice()),
		setInterface(socket, "wan", unix.SIOCSIFNETMASK, []byte{255, 255, 255, 0}),
		setInterface(socket, "wan", unix.SIOCSIFTXQLEN, uint32(10000)), // only the link drops packets
		setInterface(socket, "wan", unix.SIOCSIFFLAGS, uint16(unix.IFF_UP)),
		setInterface(socket, "lo", unix.SIOCSIFFLAGS, uint16(unix.IFF_UP)),
	)
}

// setInterface makes an ioctl whose value is flags, a number or an IPv4 address.
func setInterface(fd int, name string, request uint, value any) error {
	ifreq, err := unix.NewIfreq(name)
	if err != nil {
		return err
	}
	switch value := value.(type) {
	case uint16:
		ifreq.SetUint16(value)
	case uint32:
		ifreq.SetUint32(value)
	case []byte:
		if err := ifreq.SetInet4Addr(value); err != nil {
			return err
		}
	}
	return unix.IoctlIfreq(fd, request, ifreq)
}
