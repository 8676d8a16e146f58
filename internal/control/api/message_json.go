package api

import (
	"encoding/base64"
	"encoding/json"
	"io"
	"time"
	"unicode/utf8"

	"github.com/parley-mesh/parley/codec"
)

// MessageJSON is a [Message] in the JSON format that users see, as in the output of "parley listen --json" and the
// gateway's event streams. Exactly one of Body and Base64 is set.
type MessageJSON struct {
	Time   time.Time `json:"time"`
	Kind   string    `json:"kind"`
	ID     string    `json:"id"`
	From   string    `json:"from"` // empty when Plain
	Proven bool      `json:"proven,omitempty"`
	Plain  bool      `json:"plain,omitempty"`
	Remote string    `json:"remote,omitempty"`
	Group  string    `json:"group,omitempty"`
	Topic  string    `json:"topic"`
	Size   int       `json:"size"` // body size in bytes

	Headers codec.Headers `json:"headers,omitzero"`

	JobID       string `json:"job_id,omitempty"`
	Attempt     int    `json:"attempt,omitempty"`
	WantsResult bool   `json:"wants_result,omitempty"`

	Body   *string `json:"body,omitempty"`
	Base64 *string `json:"body_base64,omitempty"`
}

func (m Message) JSON() MessageJSON {
	h := m.head()
	h.Body, h.Base64 = BodyText(m.Body)
	return h
}

func (m Message) head() MessageJSON {
	return MessageJSON{
		Time: m.Time, Kind: m.Kind, ID: m.ID, From: m.From, Proven: m.Proven, Plain: m.Plain, Remote: m.Remote, Group: m.Group,
		Topic: m.Topic, Size: len(m.Body), Headers: m.Headers, JobID: m.JobID, Attempt: m.Attempt, WantsResult: m.WantsResult,
	}
}

// jsonChunk is how many bytes of a body WriteJSON encodes at a time. It is a multiple of three, so that base64 adds
// no padding between chunks.
const jsonChunk = 24 << 10

// WriteJSON writes the encoding of m.JSON(). It encodes the body in chunks, so that a slow reader does not keep an
// encoded copy of the whole body in memory.
func (m Message) WriteJSON(w io.Writer) error {
	start, err := json.Marshal(m.head())
	if err != nil {
		return err
	}
	text, field := utf8.Valid(m.Body), `,"body_base64":"`
	if text {
		field = `,"body":"`
	}
	if _, err := w.Write(append(start[:len(start)-1], field...)); err != nil {
		return err
	}
	for rest := m.Body; len(rest) > 0; {
		n := min(len(rest), jsonChunk)
		var encoded []byte
		if text {
			for n < len(rest) && !utf8.RuneStart(rest[n]) {
				n--
			}
			quoted, err := json.Marshal(string(rest[:n]))
			if err != nil {
				return err
			}
			encoded = quoted[1 : len(quoted)-1]
		} else {
			encoded = base64.StdEncoding.AppendEncode(nil, rest[:n])
		}
		if _, err := w.Write(encoded); err != nil {
			return err
		}
		rest = rest[n:]
	}
	_, err = io.WriteString(w, `"}`)
	return err
}

// BodyText returns body as text if it is UTF-8, and in base64 otherwise. The other result is nil.
func BodyText(body []byte) (text, encoded *string) {
	if utf8.Valid(body) {
		s := string(body)
		return &s, nil
	}
	s := base64.StdEncoding.EncodeToString(body)
	return nil, &s
}
