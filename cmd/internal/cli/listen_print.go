package cli

import (
	"strconv"
	"time"

	"github.com/parley-mesh/parley/cmd/internal/cli/command"
	"github.com/parley-mesh/parley/internal/control/api"
)

// maxLoggedBody limits the body in a printed line, unless printing is what handles the message.
const maxLoggedBody = 256

func messagePrinter(c *command.Invocation, asJSON bool, maxBody int) func(api.Message) error {
	if !asJSON {
		return func(m api.Message) error { return c.Print(m.Line(maxBody) + "\n") }
	}
	return func(m api.Message) error {
		line, ok := appendPlainJSON(make([]byte, 0, 256), &m)
		if !ok {
			return c.PrintJSON(m.JSON())
		}
		return c.PrintEncoded(line)
	}
}

// appendPlainJSON appends the same line as PrintJSON(m.JSON()), but is several times faster. ok is false if m has
// headers, is a plain SP message, or contains anything but printable ASCII.
func appendPlainJSON(b []byte, m *api.Message) (_ []byte, ok bool) {
	if !m.Headers.IsZero() || m.Plain || !isPrintableASCII(m.Body) {
		return b, false
	}
	for _, text := range []string{m.Kind, m.ID, m.From, m.Remote, m.Group, m.Topic, m.JobID} {
		if !isPrintableASCII(text) {
			return b, false
		}
	}
	b = m.Time.AppendFormat(append(b, `{"time":"`...), time.RFC3339Nano)
	b = appendQuoted(append(b, `","kind":`...), m.Kind)
	b = appendQuoted(append(b, `,"id":`...), m.ID)
	b = appendQuoted(append(b, `,"from":`...), m.From)
	if m.Proven {
		b = append(b, `,"proven":true`...)
	}
	if m.Remote != "" {
		b = appendQuoted(append(b, `,"remote":`...), m.Remote)
	}
	if m.Group != "" {
		b = appendQuoted(append(b, `,"group":`...), m.Group)
	}
	b = appendQuoted(append(b, `,"topic":`...), m.Topic)
	b = strconv.AppendInt(append(b, `,"size":`...), int64(len(m.Body)), 10)
	if m.JobID != "" {
		b = appendQuoted(append(b, `,"job_id":`...), m.JobID)
	}
	if m.Attempt != 0 {
		b = strconv.AppendInt(append(b, `,"attempt":`...), int64(m.Attempt), 10)
	}
	if m.WantsResult {
		b = append(b, `,"wants_result":true`...)
	}
	b = appendQuoted(append(b, `,"body":`...), m.Body)
	return append(b, "}\n"...), true
}

func isPrintableASCII[T string | []byte](text T) bool {
	for i := range len(text) {
		if text[i] < ' ' || text[i] > '~' {
			return false
		}
	}
	return true
}

// appendQuoted appends printable ASCII text as a JSON string.
func appendQuoted[T string | []byte](b []byte, text T) []byte {
	b = append(b, '"')
	start := 0
	for i := range len(text) {
		if text[i] == '"' || text[i] == '\\' {
			b = append(append(b, text[start:i]...), '\\')
			start = i
		}
	}
	return append(append(b, text[start:]...), '"')
}
