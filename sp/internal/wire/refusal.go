package wire

import (
	"io"
	"strings"

	"github.com/parley-mesh/parley/internal/net/tcp"
)

// When a listener of package unicast is full, it answers a dialer's header with a refusal instead of its own header.
// A refusal consists of the header for protocolRefusal, a one-byte length, and that many bytes of text. Older
// releases report it as a protocol mismatch, and dial again.
const protocolRefusal = 0xfff1

const maxRefusalText = 255

func Refusal(reason string) []byte {
	reason = reason[:min(len(reason), maxRefusalText)]
	header := Header(protocolRefusal)
	return append(append(header[:], byte(len(reason))), reason...)
}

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
