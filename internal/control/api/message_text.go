package api

import (
	"strconv"
	"unicode/utf8"

	"github.com/parley-mesh/parley/internal/text/display"
)

const (
	KindSend      = "send"
	KindRequest   = "request"
	KindPush      = "push"
	KindBroadcast = "broadcast"
	KindOutbox    = "outbox"
	KindPublish   = "publish"
	KindKept      = "kept" // published with Keep before the subscription started
)

// Sender returns the name of the node that sent m. For a plain SP peer it returns plain@ADDRESS, which is not a valid
// node name.
func (m Message) Sender() string {
	if m.Plain {
		return "plain@" + m.Remote
	}
	return display.Word(m.From)
}

// Line formats m as one readable line: time, kind, sender, topic, size and body. The body is quoted, so that it
// cannot control a terminal, and is truncated after maxShown bytes.
func (m Message) Line(maxShown int) string {
	b := make([]byte, 0, 96+min(len(m.Body), maxShown))
	b = m.Time.AppendFormat(b, "2006-01-02T15:04:05.000Z07:00")
	b = append(b, ' ')
	b = append(b, m.Kind...)
	b = append(b, " from "...)
	b = append(b, m.Sender()...)
	b = append(b, ' ')
	b = append(b, display.Word(m.Topic)...)
	b = append(b, ' ')
	b = strconv.AppendInt(b, int64(len(m.Body)), 10)
	b = append(b, "B "...)
	body := m.Body
	if len(body) > maxShown {
		body = body[:maxShown]
		// Do not truncate in the middle of a UTF-8 character.
		for i := len(body) - 1; i >= max(len(body)-utf8.UTFMax, 0); i-- {
			if utf8.RuneStart(body[i]) {
				if !utf8.FullRune(body[i:]) {
					body = body[:i]
				}
				break
			}
		}
	}
	b = strconv.AppendQuote(b, string(body))
	if rest := len(m.Body) - len(body); rest > 0 {
		b = append(b, "… and "...)
		b = strconv.AppendInt(b, int64(rest), 10)
		b = append(b, "B more"...)
	}
	return string(b)
}
