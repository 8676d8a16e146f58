//go:build integration

package attack

import (
	"crypto/tls"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"testing"
	"time"
)

// These are the SP protocol numbers on the wire.
const (
	protoReq  = 0x30
	protoPush = 0x50
)

// address returns the nth loopback address, counting from 127.0.0.1.
func address(n int) string { return fmt.Sprintf("127.0.0.%d", 1+n) }

// needAddresses skips the test if the host has only one loopback address.
func needAddresses(t testing.TB) {
	t.Helper()
	ln, err := net.Listen("tcp", address(1)+":0")
	if err != nil {
		t.Skipf("only one loopback address here: %v", err)
	}
	_ = ln.Close()
}

func dial(to *target, from string) (net.Conn, error) {
	d := net.Dialer{Timeout: soon, LocalAddr: &net.TCPAddr{IP: net.ParseIP(from)}}
	return d.Dial("tcp", hostport(to.url()))
}

// connect dials the target and closes the connection when the test finishes.
func connect(t testing.TB, to *target, from string) *rawConn {
	t.Helper()
	c, err := dial(to, from)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = c.Close() })
	return &rawConn{c, c.(*net.TCPConn), t}
}

// connectAndGreet connects and completes the TLS and SP handshakes.
func connectAndGreet(t testing.TB, to *target, from string) *rawConn {
	t.Helper()
	c := connect(t, to, from)
	if err := c.startTLS(to); err != nil {
		t.Fatalf("TLS handshake: %v", err)
	}
	if err := greet(c, to); err != nil {
		t.Fatalf("SP handshake: %v", err)
	}
	return c
}

// startTLS performs the client handshake if the target uses TLS.
func (c *rawConn) startTLS(to *target) error {
	if to.hello.Cert == nil {
		return nil
	}
	cfg, err := clientTLS(to.hello.Cert)
	if err != nil {
		return err
	}
	cfg.ServerName = "127.0.0.1"
	over := tls.Client(c.tcp, cfg)
	c.Conn = over
	_ = c.SetDeadline(time.Now().Add(soon))
	defer c.SetDeadline(time.Time{})
	return over.Handshake()
}

// greet exchanges SP greetings. The target may still close the connection afterwards if it has no free slot.
func greet(c net.Conn, to *target) error {
	proto := uint16(protoReq)
	if to.puller {
		proto = protoPush
	}
	if _, err := c.Write(greeting(proto)); err != nil {
		return err
	}
	_ = c.SetReadDeadline(time.Now().Add(soon))
	defer c.SetReadDeadline(time.Time{})
	_, err := io.ReadFull(c, make([]byte, 8))
	return err
}

func greeting(proto uint16) []byte {
	return []byte{0, 'S', 'P', 0, byte(proto >> 8), byte(proto), 0, 0}
}

func length(n uint64) []byte { return binary.BigEndian.AppendUint64(nil, n) }

func frame(body []byte) []byte { return append(length(uint64(len(body))), body...) }

func request(id uint32, body []byte) []byte {
	return frame(append(binary.BigEndian.AppendUint32(nil, id|1<<31), body...))
}

// A rawConn is a client connection on which a test writes arbitrary bytes.
type rawConn struct {
	net.Conn
	tcp *net.TCPConn // Conn itself, or the connection under its TLS
	t   testing.TB
}

func (c *rawConn) send(b []byte) {
	c.t.Helper()
	if _, err := c.Write(b); err != nil {
		c.t.Error(err)
	}
}

// waitClosed waits until the target closes the connection.
func (c *rawConn) waitClosed() {
	c.t.Helper()
	_ = c.SetReadDeadline(time.Now().Add(soon))
	if _, err := io.Copy(io.Discard, c); errors.Is(err, os.ErrDeadlineExceeded) {
		c.t.Fatalf("not disconnected within %v", soon)
	}
}

// trickle sends b one byte at a time and fails the test unless the target closes the connection before the last byte.
func (c *rawConn) trickle(b []byte, pause time.Duration) {
	c.t.Helper()
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		_, _ = io.Copy(io.Discard, c)
	}()
	defer func() {
		_ = c.Close()
		<-ended
	}()
	tick := time.NewTicker(pause)
	defer tick.Stop()
	for i := range b {
		if _, err := c.Write(b[i : i+1]); err != nil {
			return
		}
		select {
		case <-tick.C:
		case <-ended:
			return
		}
	}
	c.t.Errorf("the target accepted all %d bytes, want a disconnect", len(b))
}

func (c *rawConn) reset() {
	_ = c.tcp.SetLinger(0)
	_ = c.tcp.Close()
}

func (c *rawConn) readGreeting() bool {
	_ = c.SetReadDeadline(time.Now().Add(soon))
	_, err := io.ReadFull(c, make([]byte, 8))
	return err == nil
}
