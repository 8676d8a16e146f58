package netconn

import (
	"crypto/tls"
	"encoding/binary"
	"errors"
	"fmt"
	"io"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/identity"
	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
)

// In a secured cluster, a connection begins with a TLS handshake. The dialer then sends a request and receives a
// reply.

// protocol is the ALPN protocol name, which distinguishes these connections from a node's other TLS connections.
const protocolName = "parley/connection"

func tlsConfig(id *identity.Identity) *tls.Config {
	config := id.TLS()
	config.NextProtos = []string{protocolName}
	config.DynamicRecordSizingDisabled = true // Conn.Write relies on each tls.Conn.Write producing one record
	return config
}

func (c *Conn) authenticate() error {
	if c.tls == nil {
		return nil
	}
	if err := c.tls.Handshake(); err != nil {
		return err
	}
	state := c.tls.ConnectionState()
	if state.NegotiatedProtocol != protocolName {
		return errors.New("the peer uses a different protocol")
	}
	certificate := state.PeerCertificates[0]
	_, peer, err := identity.PeerOf(certificate) // the handshake has verified the certificate
	if err != nil {
		return err
	}
	c.proof.first = peer
	c.proof.latest.Store(&credentials{peer, certificate})
	c.remote.Proven, c.remote.Tags = true, peer.Tags
	return nil
}

func (c *Conn) readRequest() (request wirefmt.DialRequest, err error) {
	if err := c.authenticate(); err != nil {
		return request, err
	}
	frame, err := readFrame(c.stream)
	if err != nil {
		return request, err
	}
	request, err = wirefmt.ParseDialRequest(frame)
	if peer := c.certified(); err == nil && peer != nil && peer.Name != request.From {
		err = fmt.Errorf("the request is from %s, but claims to be from %s", peer.Name, request.From)
	}
	if err != nil {
		_ = writeFrame(c.stream, wirefmt.DialAnswer{Status: wirefmt.DialMalformed, Text: err.Error()}.Append(nil))
		return request, err
	}
	c.describe(request.From, request.Instance, request)
	c.proof.token = request.Token
	listed, _ := c.network.node.Member(request.From)
	c.liveness.wasListed = listed.Instance == request.Instance
	return request, nil
}

func (c *Conn) sendRequest(node string, instance uint64, request wirefmt.DialRequest) error {
	c.describe(node, instance, request)
	c.liveness.wasListed = true
	if err := c.authenticate(); err != nil {
		return err
	}
	if peer := c.certified(); peer != nil && peer.Name != node {
		return &identity.PeerError{Name: peer.Name, Err: fmt.Errorf("%w (expected %s)", identity.ErrNotMeant, node)}
	}
	if err := c.checkPolicy(); err != nil {
		return err
	}
	return writeFrame(c.stream, request.Append(nil))
}

func (c *Conn) readAnswer(request wirefmt.DialRequest) error {
	frame, err := readFrame(c.stream)
	if err != nil {
		return err
	}
	answer, err := wirefmt.ParseDialAnswer(frame)
	if err != nil {
		return err
	}
	c.proof.token = answer.Token
	if request.Listener == "" && answer.Status == wirefmt.DialNoListener {
		return nil
	}
	return refusal(request, answer)
}

func (c *Conn) describe(node string, instance uint64, request wirefmt.DialRequest) {
	c.remote.Node, c.remote.Listener = node, request.Listener
	c.local = localAddr{c.network.ownAddr(request.Listener), &c.remote}
	c.group, c.spliced = request.Group, request.Spliced
	c.liveness.instance = instance
}

func writeFrame(w io.Writer, frame []byte) error {
	_, err := w.Write(append(binary.BigEndian.AppendUint16(nil, uint16(len(frame))), frame...))
	return err
}

// readFrame reads one length-prefixed frame, without reading past its end.
func readFrame(r io.Reader) ([]byte, error) {
	var head [2]byte
	if _, err := io.ReadFull(r, head[:]); err != nil {
		return nil, err
	}
	size := int(binary.BigEndian.Uint16(head[:]))
	if size > wirefmt.MaxDialFrame {
		return nil, &codec.LimitError{What: "handshake", Size: size, Limit: wirefmt.MaxDialFrame}
	}
	frame := make([]byte, size)
	_, err := io.ReadFull(r, frame)
	return frame, err
}
