package wire

import (
	"io"
	"strings"

	"github.com/parley-mesh/parley/internal/net/tcp"
)

// A full listener of package unicast answers a dialer's header with a refusal instead of its own header: the header of
// protocolRefusal, a length (1), and that much text. Earlier releases report a protocol mismatch, and dial again.
const protocolRefusal = 0xfff1

const maxRefusalText = 255

// Refusal returns the bytes of a refusal.
func Refusal(reason string) []byte {
	reason = reason[:min(len(reason), maxRefusalText)]
	header := Header(protocolRefusal)
	return append(append(header[:], byte(len(reason))), reason...)
}

// readRefusal reads what follows the header of a refusal, and returns a *tcp.FullError unless the read fails.
func readRefusal(c io.Reader) error {
	var size [1]byte
	if _, err := io.ReadFull(c, size[:]); err != nil {
		return HandshakeError(err)
	}
	text := make([]byte, size[0])
	if _, err := io.ReadFull(c, text); err != nil {
		return HandshakeError(err)
	}
	printable := func(r rune) rune {
		if r < ' ' || r > '~' {
			return '?'
		}
		return r
	}
	return &tcp.FullError{Reason: strings.Map(printable, string(text))}
}
