package unicast_test

import (
	"context"
	"net"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/internal/net/underlay"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/parleytest"
	"github.com/parley-mesh/parley/unicast"
)

// sendInBackground starts a Send, and returns a channel for its result.
func sendInBackground(t *testing.T, m *unicast.Messenger, to string, options ...unicast.CallOption) <-chan error {
	result := make(chan error, 1)
	go func() { result <- m.Send(t.Context(), to, "", nil, options...) }()
	return result
}

// promptly returns the result of a call, which must not wait for the failure detector.
func promptly(t *testing.T, result <-chan error) error {
	t.Helper()
	began := time.Now()
	err := <-result
	if took := time.Since(began); took > 500*time.Millisecond {
		t.Errorf("the call returned %v after %v, want at most 0.5 s", err, took)
	}
	return err
}

func TestCallToKilledNodeFailsPromptly(t *testing.T) {
	for _, to := range []string{"node2", "@workers"} {
		for _, relays := range [][]string{nil, {"node3", "node4"}} {
			t.Run(to+" with relays "+strings.Join(relays, " "), func(t *testing.T) {
				inCluster(t, func(t *testing.T, c *parleytest.Cluster) {
					h := newBlock()
					defer close(h.release)
					m := member(c, "node1", noListener)
					if err := c.Start(parley.Config{Name: "node2", Handler: h}).Enter("workers"); err != nil {
						t.Fatal(err)
					}
					for _, name := range relays {
						member(c, name, noListener)
					}
					c.Converge()
					first, second := sendInBackground(t, m, to), sendInBackground(t, m, "node2")
					testwait.Receive(t, "one call arrives", h.arrived)
					testwait.Receive(t, "the other call arrives", h.arrived)
					c.Kill("node2")
					wantFailure(t, promptly(t, first), unicast.Unknown, syscall.ECONNREFUSED)
					wantFailure(t, promptly(t, second), unicast.Unknown, syscall.ECONNREFUSED)
				})
			})
		}
	}
}

func TestCallsThatMayReachTheNextInstanceWaitForIt(t *testing.T) {
	inCluster(t, func(t *testing.T, c *parleytest.Cluster) {
		h := newBlock()
		defer close(h.release)
		m, _, _ := triangle(c, h)
		impatient := c.Start(parley.Config{Name: "impatient", Mail: unicast.Config{RestartWait: -1}}).Mail
		idempotent := sendInBackground(t, m, "node2", unicast.Idempotent)
		testwait.Receive(t, "it arrives", h.arrived)
		c.Kill("node2")
		time.Sleep(100 * time.Millisecond)
		unsent := sendInBackground(t, m, "node2")
		wantFailure(t, promptly(t, sendInBackground(t, impatient, "node2")), unicast.NotDelivered, syscall.ECONNREFUSED)
		time.Sleep(2 * time.Second)
		member(c, "node2", echo)
		if first, second := <-idempotent, <-unsent; first != nil || second != nil {
			t.Errorf("got %v for the idempotent call and %v for the new one, want nil", first, second)
		}
	})
}

// A rejectingFirewall is a network that can reset and then refuse the connections to one host.
type rejectingFirewall struct {
	underlay.Network
	host string

	mu    sync.Mutex
	isOn  bool
	conns []net.Conn
}

func (f *rejectingFirewall) DialContext(ctx context.Context, address string) (net.Conn, error) {
	conn, err := f.Network.DialContext(ctx, address)
	if host, _, _ := net.SplitHostPort(address); err != nil || host != f.host {
		return conn, err
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.isOn {
		conn.Close()
		return nil, &net.OpError{Op: "dial", Net: "tcp", Err: syscall.ECONNREFUSED}
	}
	f.conns = append(f.conns, conn)
	return conn, nil
}

func (f *rejectingFirewall) turnOn() {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.isOn = true
	for _, conn := range f.conns {
		conn.Close()
	}
}

func TestRefusalByAFirewallDoesNotEndACall(t *testing.T) {
	for _, then := range []string{"nothing", "the relay is replaced", "the receiver is killed"} {
		t.Run("then "+then, func(t *testing.T) {
			inCluster(t, func(t *testing.T, c *parleytest.Cluster) {
				h := newBlock()
				there := c.Start(parley.Config{Name: "node2", Handler: h})
				member(c, "node3", noListener)
				at, err := there.Cluster.Lookup("node2", unicast.ServiceRep)
				if err != nil {
					t.Fatal(err)
				}
				firewall := &rejectingFirewall{host: at.Host()}
				m := memberOn(t, c, "node1", func(n underlay.Network) underlay.Network {
					firewall.Network = n
					return firewall
				})
				result := sendInBackground(t, m, "node2")
				testwait.Receive(t, "it arrives", h.arrived)
				firewall.turnOn()
				time.Sleep(time.Second)

				switch then {
				case "the relay is replaced":
					c.Kill("node3")
					time.Sleep(time.Second)
					member(c, "node4", noListener)
				case "the receiver is killed":
					defer close(h.release)
					c.Kill("node2")
					wantFailure(t, promptly(t, result), unicast.Unknown)
					return
				}
				close(h.release)
				if err := <-result; err != nil || len(h.arrived) != 0 {
					t.Errorf("got %v with %d repeated handler calls, want nil and 0", err, len(h.arrived))
				}
			})
		})
	}
}
