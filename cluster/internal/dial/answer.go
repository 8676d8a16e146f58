package dial

import (
	"context"
	"io"
	"net"

	"github.com/parley-mesh/parley/cluster/internal/mlnet"
	"github.com/parley-mesh/parley/cluster/internal/wire"
	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/net/tcp"
	"github.com/parley-mesh/parley/internal/net/underlay"
)

// answer is the peer's response to a preamble, which precedes the application's data.
type answer struct {
	relayed      bool // a relay or proxy forwards the connection
	via          string
	introduction *wire.Introduction // not yet verified; nil unless hole punching is starting
}

// AwaitAccepted reads the answer to a wire.Port or a wire.ConnectRequest. On error, it closes conn.
func (d *Dialer) AwaitAccepted(ctx context.Context, conn net.Conn) (net.Conn, error) {
	a, err := d.readAnswer(ctx, conn)
	switch {
	case err != nil:
		return nil, err
	case a.relayed:
		return spliced(conn, a.via, 0), nil
	}
	return conn, nil
}

// readAnswer reads an answer from conn. On error, it closes conn, but the result still identifies any relay.
func (d *Dialer) readAnswer(ctx context.Context, conn net.Conn) (answer, error) {
	stop := context.AfterFunc(ctx, func() { _ = conn.Close() })
	a, err := parseAnswer(conn, d.Transport.Keys())
	if !stop() {
		err = context.Cause(ctx)
	}
	if err != nil {
		_ = conn.Close()
	}
	return a, err
}

// parseAnswer reads an answer without consuming any bytes beyond it.
func parseAnswer(r io.Reader, keys mlnet.Ring) (a answer, _ error) {
	kind := readKind(r)
	if kind == wire.Through {
		// A relay sends its own name first, followed by the actual answer.
		name, _ := wire.CutAddressed(readEncrypted(r, keys))
		a.relayed = true
		if codec.ValidName(name) == nil {
			a.via = name
		}
		kind = readKind(r)
	}
	switch kind {
	case wire.Accepted:
		return a, nil
	case wire.Meets:
		introduction, err := wire.ParseIntroduction(readEncrypted(r, keys))
		a.introduction = &introduction
		return a, err
	case wire.NotShared:
		return a, underlay.ErrDirect
	case wire.NoRoute:
		return a, underlay.ErrNoRoute
	case wire.HomeBusy:
		return a, ErrRefused
	case wire.RelayFull:
		return a, underlay.ErrRelayFull
	case wire.RelayOff:
		return a, errRelayOff
	case tcp.OverloadKind:
		return a, tcp.ErrOverloaded
	}
	return a, errHungUp
}

func readKind(r io.Reader) byte {
	var kind [1]byte
	_, _ = io.ReadFull(r, kind[:])
	return kind[0]
}

func readEncrypted(r io.Reader, keys mlnet.Ring) []byte {
	encrypted, err := wire.ReadPreamble(r)
	if err != nil {
		return nil
	}
	plain, _ := keys.Decrypt(encrypted)
	return plain
}

// writeAnswer writes a one-byte answer. The next read reports any failure.
func writeAnswer(conn net.Conn, kind byte) { _, _ = conn.Write([]byte{kind}) }

func (d *Dialer) writeAnswerWithBody(conn net.Conn, kind byte, body []byte) {
	_, _ = conn.Write(wire.Preamble(kind, d.Transport.Keys().Encrypt(body)))
}

func (d *Dialer) writeThrough(conn net.Conn, via string) {
	d.writeAnswerWithBody(conn, wire.Through, wire.Addressed(via, nil))
}
