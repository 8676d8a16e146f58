//go:build integration && linux

package netns

import (
	"bufio"
	"encoding/base64"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"

	"github.com/parley-mesh/parley/test/tools/harness"
)

// A middlebox forwards TCP connections to one target. By default it is a plain tunnel, like "ssh -L".
type middlebox struct {
	Listen, Target string
	OnlyTLS        bool   // close connections that do not start with a TLS handshake
	Login          string // USER:PASSWORD; if set, the middlebox is an HTTP proxy
}

// runMiddlebox starts box on the station and waits until it listens.
func (s *station) runMiddlebox(box middlebox) {
	s.net.t.Helper()
	harness.Launch(s.net.t, harness.Self(s.net.t, s.Host, "middlebox", box)).Await("ready")
}

// serve runs in a separate process, so its goroutines need no cleanup.
func (m middlebox) serve() error {
	listener, err := net.Listen("tcp", m.Listen)
	if err != nil {
		return err
	}
	fmt.Println("ready")
	for {
		client, err := listener.Accept()
		if err != nil {
			return err
		}
		go func() {
			defer client.Close()
			if err := m.forward(client); err != nil {
				fmt.Println(client.RemoteAddr(), err)
			}
		}()
	}
}

func (m middlebox) forward(client net.Conn) error {
	in := bufio.NewReader(client)
	if m.Login != "" {
		if err := m.answerConnect(client, in); err != nil {
			return err
		}
	}
	if m.OnlyTLS {
		const handshakeRecord = "\x16\x03"
		if first, _ := in.Peek(len(handshakeRecord)); string(first) != handshakeRecord {
			return fmt.Errorf("begins with %q, which is no TLS", first)
		}
	}
	server, err := net.Dial("tcp", m.Target)
	if err != nil {
		return err
	}
	defer server.Close()
	sent := make(chan error, 1)
	go func() { sent <- copyToEnd(server, in) }()
	return errors.Join(copyToEnd(client, server), <-sent)
}

// answerConnect answers an HTTP CONNECT request and returns an error if it refuses it.
func (m middlebox) answerConnect(client net.Conn, in *bufio.Reader) error {
	request, err := http.ReadRequest(in)
	if err != nil {
		return err
	}
	status := http.StatusOK
	switch {
	case request.Header.Get("Proxy-Authorization") != "Basic "+base64.StdEncoding.EncodeToString([]byte(m.Login)):
		status = http.StatusProxyAuthRequired
	case request.Method != http.MethodConnect || request.Host != m.Target:
		status = http.StatusForbidden
	}
	_, err = fmt.Fprintf(client, "HTTP/1.1 %d %s\r\n\r\n", status, http.StatusText(status))
	if status != http.StatusOK {
		return fmt.Errorf("%s %s: refused with %d", request.Method, request.Host, status)
	}
	return err
}

// copyToEnd copies one direction of a connection and propagates EOF.
func copyToEnd(to net.Conn, from io.Reader) error {
	_, err := io.Copy(to, from)
	_ = to.(*net.TCPConn).CloseWrite() // the peer may be gone
	return err
}
