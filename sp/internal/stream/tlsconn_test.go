package stream

import (
	"bytes"
	"crypto/tls"
	"errors"
	"io"
	"net"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley/internal/testutil/conntest"
)

// tlsPair returns both ends of an established TLS connection over a net.Pipe, and the peer's underlying connection.
// Writes block until they are read.
func tlsPair(t *testing.T) (ours *tlsConn, theirs *tls.Conn, under net.Conn) {
	t.Helper()
	here, there := net.Pipe()
	ours, theirs = tlsOver(t, here, there)
	return ours, theirs, there
}

// tlsOver performs a TLS handshake between here and there.
func tlsOver(t testing.TB, here, there net.Conn) (ours *tlsConn, theirs *tls.Conn) {
	t.Helper()
	return tlsWith(t, here, there, &tls.Config{InsecureSkipVerify: true})
}

// tlsWith is like tlsOver, but the client uses cfg.
func tlsWith(t testing.TB, here, there net.Conn, cfg *tls.Config) (ours *tlsConn, theirs *tls.Conn) {
	t.Helper()
	theirs = tls.Client(there, cfg)
	var wg sync.WaitGroup
	wg.Go(func() {
		if err := theirs.Handshake(); err != nil {
			t.Error(err)
		}
	})
	own := conntest.SelfSigned(t)
	own.SessionTicketsDisabled = true      // the client would have to read them
	own.DynamicRecordSizingDisabled = true // as in sp.Config
	ours, _, err := StartTLS(here, own, false)
	if err != nil {
		t.Fatal(err)
	}
	wg.Wait()
	return ours, theirs
}

// Close does not wait for a peer that is not reading, for a blocked Write or for a pending CloseWrite.
func TestTLSConnCloseDoesNotWait(t *testing.T) {
	for name, c := range map[string]struct {
		before func(c *tlsConn, wg *sync.WaitGroup)
		atMost time.Duration
	}{
		"idle": {func(*tlsConn, *sync.WaitGroup) {}, closeNotifyTimeout},
		"a write": {func(c *tlsConn, wg *sync.WaitGroup) {
			wg.Go(func() {
				if _, err := c.Write(make([]byte, 100000)); err == nil {
					t.Error("Write succeeded, want an error")
				}
			})
		}, 0},
		"a CloseWrite": {func(c *tlsConn, wg *sync.WaitGroup) { _ = c.CloseWrite() }, 0},
		"a write that failed": {func(c *tlsConn, _ *sync.WaitGroup) {
			_ = c.SetWriteDeadline(time.Now().Add(time.Millisecond))
			if _, err := c.Write([]byte("x")); err == nil {
				t.Error("Write succeeded, want an error")
			}
		}, 0},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				ours, _, under := tlsPair(t)
				var wg sync.WaitGroup
				c.before(ours, &wg)
				synctest.Wait()
				began := time.Now()
				_ = ours.Close()
				if d := time.Since(began); d > c.atMost {
					t.Errorf("Close took %v, want at most %v", d, c.atMost)
				}
				if err := ours.Close(); !errors.Is(err, net.ErrClosed) {
					t.Errorf("second Close = %v, want ErrClosed", err)
				}
				if err := ours.CloseWrite(); !errors.Is(err, net.ErrClosed) {
					t.Errorf("CloseWrite after Close = %v, want ErrClosed", err)
				}
				wg.Wait()
				_ = under.Close()
			})
		})
	}
}

// CloseWrite returns immediately, and its close_notify waits for a slow peer indefinitely.
func TestTLSConnCloseWriteReachesSlowPeer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ours, theirs, under := tlsPair(t)
		began := time.Now()
		if err := ours.CloseWrite(); err != nil || time.Since(began) > 0 {
			t.Errorf("CloseWrite = %v after %v, want nil immediately", err, time.Since(began))
		}
		time.Sleep(time.Hour)
		if n, err := theirs.Read(make([]byte, 1)); n != 0 || err != io.EOF {
			t.Errorf("the peer's Read = %d, %v, want 0, EOF", n, err)
		}
		go func() { _ = theirs.CloseWrite() }()
		if _, err := ours.Read(make([]byte, 1)); err != io.EOF {
			t.Errorf("Read after the peer's CloseWrite = %v, want EOF", err)
		}
		_, _ = ours.Close(), under.Close()
	})
}

func TestTLSConnReportsTruncation(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ours, theirs, under := tlsPair(t)
		go func() {
			_, _ = theirs.Write([]byte("x"))
			_ = under.Close()
		}()
		b := make([]byte, 10)
		if n, err := ours.Read(b); n != 1 || err != nil {
			t.Errorf("Read = %d, %v, want 1, nil", n, err)
		}
		if _, err := ours.Read(b); !errors.Is(err, ErrTruncated) {
			t.Errorf("Read = %v, want ErrTruncated", err)
		}
		_ = ours.Close()
	})
}

func TestPrepareTLSAppliesToPerClientConfigs(t *testing.T) {
	cfg := PrepareTLS(&tls.Config{GetConfigForClient: func(*tls.ClientHelloInfo) (*tls.Config, error) { return &tls.Config{}, nil }})
	its, err := cfg.GetConfigForClient(nil)
	if err != nil || !its.DynamicRecordSizingDisabled || its.MinVersion != tls.VersionTLS13 {
		t.Errorf("got %+v, %v, want DynamicRecordSizingDisabled and TLS 1.3", its, err)
	}
	cfg = PrepareTLS(&tls.Config{GetConfigForClient: func(*tls.ClientHelloInfo) (*tls.Config, error) { return nil, nil }})
	if its, err := cfg.GetConfigForClient(nil); its != nil || err != nil {
		t.Errorf("got %+v, %v, want nil, nil", its, err)
	}
}

// With TLS 1.2, crypto/tls returns the last bytes together with the io.EOF of a following close_notify.
func TestReaderKeepsDataReturnedWithEOF(t *testing.T) {
	for _, size := range []int{5, InPlace + 100} {
		synctest.Test(t, func(t *testing.T) {
			here, there := net.Pipe()
			wire := &gathering{Conn: there}
			ours, theirs := tlsWith(t, here, wire, &tls.Config{InsecureSkipVerify: true, MaxVersion: tls.VersionTLS12})
			defer here.Close()
			wire.held = new(bytes.Buffer)
			_, _ = theirs.Write(conntest.Frame(make([]byte, size)))
			_ = theirs.CloseWrite()
			_ = there.SetDeadline(time.Time{})
			go there.Write(wire.held.Bytes())

			in := testReader(ours, nil, 1<<20, time.Minute)
			defer in.Close()
			if message, _, err := in.Next(); len(message) != size || err != nil {
				t.Errorf("%d of %d bytes: %v", len(message), size, err)
			}
			if _, _, err := in.Next(); err != io.EOF {
				t.Errorf("after the message: got %v, want EOF", err)
			}
		})
	}
}

// gathering is a connection that diverts writes to held once it is set.
type gathering struct {
	net.Conn
	held *bytes.Buffer
}

func (g *gathering) Write(b []byte) (int, error) {
	if g.held != nil {
		return g.held.Write(b)
	}
	return g.Conn.Write(b)
}
