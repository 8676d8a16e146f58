//go:build linux && !386

package sp_test

import (
	"context"
	"fmt"
	"net"
	"os"
	"os/exec"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"
	"unsafe"

	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/sp"
)

// A farHost simulates distant hosts with a TUN device. A packet to address 2, 3 and so on is delayed and then
// delivered to address 1, as if it came from its original destination.
type farHost struct {
	tun    *os.File
	queues map[byte]chan delayed
	wg     sync.WaitGroup
	delays map[byte]time.Duration
}

type delayed struct {
	due    time.Time
	packet []byte
}

// farNet is a per-process subnet of the RFC 2544 benchmarking range.
var farNet = fmt.Sprintf("198.18.%d.", os.Getpid()%256)

func newFarHost(t *testing.T, after map[byte]time.Duration) *farHost {
	t.Helper()
	fd, err := syscall.Open("/dev/net/tun", syscall.O_RDWR|syscall.O_NONBLOCK|syscall.O_CLOEXEC, 0)
	if err != nil {
		t.Skip("cannot create a TUN device:", err)
	}
	var request struct {
		name  [16]byte
		flags uint16
		_     [22]byte
	}
	name := fmt.Sprintf("sp%d", os.Getpid())
	copy(request.name[:], name)
	request.flags = syscall.IFF_TUN | syscall.IFF_NO_PI
	if _, _, errno := syscall.Syscall(syscall.SYS_IOCTL, uintptr(fd), syscall.TUNSETIFF, uintptr(unsafe.Pointer(&request))); errno != 0 {
		_ = syscall.Close(fd)
		t.Skip("cannot create a TUN device:", errno)
	}
	h := &farHost{tun: os.NewFile(uintptr(fd), "tun"), queues: make(map[byte]chan delayed), delays: after}
	for _, args := range []string{"address add " + farNet + "1/24 dev " + name, "link set " + name + " up"} {
		if out, err := exec.Command("ip", strings.Fields(args)...).CombinedOutput(); err != nil {
			_ = h.tun.Close()
			t.Skipf("ip %s: %v: %s", args, err, out)
		}
	}
	for to := range after {
		way := make(chan delayed, 10_000)
		h.queues[to] = way
		h.wg.Go(func() { h.carry(way) })
	}
	h.wg.Go(h.receive)
	t.Cleanup(func() {
		_ = h.tun.Close()
		h.wg.Wait()
	})
	return h
}

// receive swaps the source and destination of each packet, which leaves the checksums valid.
func (h *farHost) receive() {
	defer func() {
		for _, way := range h.queues {
			close(way)
		}
	}()
	b := make([]byte, 64<<10)
	for {
		n, err := h.tun.Read(b)
		if err != nil {
			return
		}
		if n < 20 || b[0]>>4 != 4 {
			continue
		}
		way := h.queues[b[19]]
		if way == nil {
			continue
		}
		packet := append([]byte(nil), b[:n]...)
		copy(packet[12:16], b[16:20])
		copy(packet[16:20], b[12:16])
		select {
		case way <- delayed{time.Now().Add(h.delays[b[19]]), packet}:
		default: // drops the packet if the queue is full
		}
	}
}

func (h *farHost) carry(way <-chan delayed) {
	for d := range way {
		time.Sleep(time.Until(d.due))
		_, _ = h.tun.Write(d.packet)
	}
}

// Nearest uses the kernel's RTT rather than the reply time, and overflows to the next nearest provider.
func TestRequesterNearest(t *testing.T) {
	newFarHost(t, map[byte]time.Duration{2: 20 * time.Millisecond, 3: time.Millisecond, 4: 8 * time.Millisecond})
	r := openRequester(t, sp.Config{Balance: sp.Nearest, InFlight: 4})
	var at [5]*blockedProvider
	for i := 2; i < 5; i++ {
		h := &blockedProvider{began: make(chan struct{}, 100), release: make(chan struct{})}
		rep, err := sp.ListenReplier("tcp://"+farNet+"1:0", func(ctx context.Context, _ sp.Inbound) []byte {
			h.began <- struct{}{}
			select {
			case <-h.release:
			case <-ctx.Done():
			}
			return []byte("HELLO")
		}, quiet(sp.Config{}))
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = rep.Close() })
		at[i] = h
		_, port, _ := net.SplitHostPort(strings.TrimPrefix(rep.URL(), "tcp://"))
		if err := r.Dial(fmt.Sprintf("tcp://%s%d:%s", farNet, i, port)); err != nil {
			t.Fatal(err)
		}
	}
	if err := r.WaitConnected(within(t, soon), 3); err != nil {
		t.Fatal(err)
	}
	rtt := make(map[byte]time.Duration)
	for _, p := range r.Peers() {
		rtt[p.Remote.(*net.TCPAddr).IP.To4()[3]] = p.RTT
	}
	// The kernel reports the minimum RTT, which converges on twice the delay. The order is certain only if each RTT
	// is below the next host's floor by more than Nearest's 25% tolerance.
	if rtt[3] > 12*time.Millisecond || rtt[4] > 30*time.Millisecond {
		t.Skipf("this machine is too busy to tell: %v", rtt)
	}
	var asked []<-chan error
	for _, i := range []int{3, 4, 2} { // in order of distance, each until it is full
		for range 4 {
			asked = append(asked, requestAsync(r, within(t, soon)))
			testwait.Receive(t, fmt.Sprintf("%d is asked", i), at[i].began)
		}
	}
	for i := 2; i < 5; i++ {
		close(at[i].release)
	}
	for _, done := range asked {
		if err := <-done; err != nil {
			t.Error(err)
		}
	}
	for range 20 { // the earlier slow replies do not affect the choice
		if err := <-requestAsync(r, within(t, soon)); err != nil {
			t.Error(err)
		}
	}
	if len(at[3].began) != 20 {
		t.Errorf("the nearest provider got %d requests, want 20; peers = %+v", len(at[3].began), r.Peers())
	}
	t.Log(rtt)
}
