package tcp

import (
	"crypto/tls"
	"errors"
	"io"
	"net"
	"testing"
)

// The dialer must see EOF, because it could mistake a TLS error for a rejected certificate and stop retrying.
func TestOverloadReportIsNotATLSError(t *testing.T) {
	for _, reports := range []bool{true, false} {
		dialer, listener := net.Pipe()
		go func() {
			defer listener.Close()
			_, _ = listener.Read(make([]byte, 64<<10)) // the ClientHello
			if reports {
				ReportOverload(listener)
			}
		}()
		detector := &OverloadDetector{Conn: dialer}
		if err := tls.Client(detector, &tls.Config{ServerName: "node"}).Handshake(); !errors.Is(err, io.EOF) {
			t.Errorf("the handshake failed with %v, want EOF", err)
		}
		if detector.IsOverloaded() != reports {
			t.Errorf("IsOverloaded returns %v, want %v", !reports, reports)
		}
	}
}
