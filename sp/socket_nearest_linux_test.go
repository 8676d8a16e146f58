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

// farHost is this host, far away: packets to its addresses 2, 3 and so on come back to
// address 1, after the time that is for each, as if from there.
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

// farNet is of a network for measurements (RFC 2544), another one for each process.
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

// receive turns packets round. What sums over both addresses stays the same.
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
		default: // as networks do
		}
	}
}

func (h *farHost) carry(way <-chan delayed) {
	for d := range way {
		time.Sleep(time.Until(d.due))
		_, _ = h.tun.Write(d.packet)
	}
}

// Nearest goes by what the system measures, not by how long a reply takes, and to the next
// when the nearest is full.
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
	// The kernel reports the shortest round trip so far, which can only fall towards twice the delay.
	// The order is certain if each is below that floor of the next by more than Nearest's quarter.
	if rtt[3] > 12*time.Millisecond || rtt[4] > 30*time.Millisecond {
		t.Skipf("this machine is too busy to tell: %v", rtt)
	}
	var asked []<-chan error
	for _, i := range []int{3, 4, 2} { // the nearest until it is full, and so on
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
	for range 20 { // it took its time before, and is the nearest still
		if err := <-requestAsync(r, within(t, soon)); err != nil {
			t.Error(err)
		}
	}
	if len(at[3].began) != 20 {
		t.Errorf("the nearest provider got %d requests, want 20; peers = %+v", len(at[3].began), r.Peers())
	}
	t.Log(rtt)
}
