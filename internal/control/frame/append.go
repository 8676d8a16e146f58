package frame

import (
	"encoding/base64"
	"encoding/json"
	"encoding/json/jsontext"
	"fmt"
	"strconv"
	"time"
	"unicode/utf8"

	"github.com/parley-mesh/parley/codec"
)

// These functions append the parts of a frame. Each name argument includes its punctuation, as in `,"topic":`.
// Those that have a name omit a zero value.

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

// endWithBody is like endWithRaw, but omits an empty body.
func endWithBody(b, body []byte) []byte {
	if len(body) == 0 {
		return end(b)
	}
	return endWithRaw(b, body)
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

func appendInt(b []byte, name string, n int) []byte {
	if n == 0 {
		return b
	}
	return strconv.AppendInt(append(b, name...), int64(n), 10)
}

func appendFlag(b []byte, name string, isSet bool) []byte {
	if !isSet {
		return b
	}
	return append(append(b, name...), "true"...)
}

func appendDuration(b []byte, name string, d time.Duration) []byte {
	if d == 0 {
		return b
	}
	b = append(append(b, name...), '"')
	return append(append(b, d.String()...), '"')
}

func appendList(b []byte, name string, list []string) []byte {
	if list == nil {
		return b
	}
	return appendJSON(append(b, name...), list)
}

func appendString(b []byte, s string) []byte {
	if !isPlainText(s) {
		b, _ = jsontext.AppendQuote(b, s) // its only error reports that invalid UTF-8 became U+FFFD
		return b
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
