package frame

import (
	"encoding/base64"
	"encoding/json"
	"fmt"
	"strconv"
	"unicode/utf8"

	"github.com/parley-mesh/parley/codec"
)

// These functions append the parts of a frame. Each name argument includes its punctuation, as in `,"topic":`.

func begin(b []byte, kind string, ref Ref) []byte {
	b = append(b, `{"type":"`...)
	b = append(b, kind...)
	b = append(b, '"')
	if ref.IsZero() {
		return b
	}
	return ref.append(append(b, `,"ref":`...))
}

func end(b []byte) []byte { return append(b, '}', '\n') }

func endWithRaw(b, body []byte) []byte {
	b = append(end(appendSize(b, body)), body...)
	return append(b, '\n')
}

func appendSize(b, body []byte) []byte {
	return strconv.AppendInt(append(b, `,"size":`...), int64(len(body)), 10)
}

func appendBody(b, body []byte) []byte {
	if utf8.Valid(body) {
		return appendString(append(b, `,"body":`...), string(body))
	}
	b = base64.StdEncoding.AppendEncode(append(b, `,"body_base64":"`...), body)
	return append(b, '"')
}

func appendText(b []byte, name, text string) []byte {
	if text == "" {
		return b
	}
	return appendString(append(b, name...), text)
}

func appendNumber(b []byte, name string, n uint64) []byte {
	if n == 0 {
		return b
	}
	return strconv.AppendUint(append(b, name...), n, 10)
}

func appendString(b []byte, s string) []byte {
	if !isPlainText(s) {
		return appendJSON(b, s)
	}
	b = append(b, '"')
	b = append(b, s...)
	return append(b, '"')
}

func appendHeaders(b []byte, h codec.Headers) []byte {
	b = append(b, '{')
	comma := ""
	for name, value := range h.All() {
		b = appendString(append(b, comma...), name)
		b = appendString(append(b, ':'), value)
		comma = ","
	}
	return append(b, '}')
}

func isPlainText[T string | []byte](text T) bool {
	for i := range len(text) {
		if !isPlain[text[i]] {
			return false
		}
	}
	return true
}

var isPlain = func() (plain [256]bool) {
	for c := ' '; c < 0x7f; c++ {
		plain[c] = c != '"' && c != '\\'
	}
	return plain
}()

// appendJSON appends v, whose type must always be encodable as JSON.
func appendJSON(b []byte, v any) []byte {
	text, err := json.Marshal(v)
	if err != nil {
		panic(fmt.Sprintf("frame: a %T cannot be encoded: %v", v, err))
	}
	return append(b, text...)
}
