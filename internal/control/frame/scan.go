package frame

import (
	"bytes"
	"math"
	"strings"
	"time"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/control/api"
)

// scanner is the fast path of parse. It handles answers and messages whose body is raw or absent. The
// JSON must start with the type and have no white space or escapes. Anything else falls back to parse, which alone
// reports errors. FuzzScan checks that the two agree.
type scanner struct {
	rest []byte

	// texts interns the most recent strings, so that a repeated one is not allocated again.
	texts [8]string
	next  int
}

// scan is like parse, but reports false for a line that the fast path does not handle.
func (s *scanner) scan(line []byte, f *FromClient) (size int64, ok bool) {
	*f = FromClient{}
	s.rest = line
	if !s.skip(`{"type":`) || !s.scanType(f) {
		return 0, false
	}
	f.setDefaults()
	size = noSize
	for s.skip(",") {
		name, ok := s.quoted()
		if !ok || !s.skip(":") || !s.scanValue(name, f, &size) {
			return 0, false
		}
	}
	return size, string(s.rest) == "}"
}

func (s *scanner) scanType(f *FromClient) bool {
	name, _ := s.quoted()
	switch string(name) {
	case api.KindPublish:
		f.Type = api.KindPublish
	case api.KindRequest:
		f.Type = api.KindRequest
	case api.KindSend:
		f.Type = api.KindSend
	case api.KindPush:
		f.Type = api.KindPush
	case api.KindOutbox:
		f.Type = api.KindOutbox
	case api.KindBroadcast:
		f.Type = api.KindBroadcast
	case TypeAnswer:
		f.Type = TypeAnswer
	}
	return f.Type != ""
}

// scanValue reads the value of a field. The most common fields bypass the search in the layout.
func (s *scanner) scanValue(name []byte, f *FromClient, size *int64) (ok bool) {
	isAnswer := f.Type == TypeAnswer
	switch string(name) {
	case "ref":
		n, ok := s.number()
		f.Ref = NumberRef(n)
		return ok
	case fieldSize:
		n, ok := s.number()
		*size = int64(n)
		return ok
	case "seq":
		f.Seq, ok = s.number()
		return ok && isAnswer
	case api.ParamTopic:
		f.Topic, ok = s.text()
		return ok && !isAnswer
	case api.ParamNode:
		f.Node, ok = s.text()
		return ok && !isAnswer && f.Type != api.KindPublish && f.Type != api.KindBroadcast
	case api.ParamTo: // parse validates it
		return false
	case api.ParamTimeout:
		f.Timeout, ok = s.duration()
		return ok && !isAnswer
	}
	for _, field := range layouts[f.Type].fields {
		if field.name == string(name) {
			return s.scanInto(field.in(f))
		}
	}
	return false
}

func (s *scanner) scanInto(into any) (ok bool) {
	switch v := into.(type) {
	case *bool:
		*v = s.skip("true")
		return *v || s.skip("false")
	case *int:
		n, ok := s.number()
		*v = int(n)
		return ok && n > 0 && n <= math.MaxInt32 // 0 may be invalid, so leave it to parse
	case *string: // not interned, because unique values such as keys would evict the recurring strings
		text, ok := s.quoted()
		*v = string(text)
		return ok && len(text) > 0 && isPlainText(text) // an empty string may be invalid, so leave it to parse
	case *time.Duration:
		*v, ok = s.duration()
	case *codec.Headers:
		*v, ok = s.headers()
	}
	return ok
}

func (s *scanner) duration() (d time.Duration, ok bool) {
	text, _ := s.text()
	return parseDuration(text)
}

func (s *scanner) headers() (h codec.Headers, ok bool) {
	object, count := s.rest, 0
	for before := "{"; count < codec.MaxHeaders && s.skip(before); before = "," {
		if !s.skipPlain() || !s.skip(":") || !s.skipPlain() {
			return h, false
		}
		count++
	}
	if count == 0 || !s.skip("}") {
		return h, false
	}

	// Allocate one string for all names and values. Splitting at quotes is safe, because plain text contains none.
	rest := string(object[:len(object)-len(s.rest)])
	pairs := make([]string, 2*count, 2*codec.MaxHeaders)
	for i := range pairs {
		pairs[i], rest, _ = strings.Cut(rest[len(`,"`):], `"`)
	}
	h, err := codec.NewHeaders(pairs...)
	return h, err == nil
}

func (s *scanner) skipPlain() bool {
	text, ok := s.quoted()
	return ok && isPlainText(text)
}

func (s *scanner) skip(prefix string) bool {
	if len(s.rest) < len(prefix) || string(s.rest[:len(prefix)]) != prefix {
		return false
	}
	s.rest = s.rest[len(prefix):]
	return true
}

// quoted consumes a string, and returns its bytes without unescaping them.
func (s *scanner) quoted() (text []byte, ok bool) {
	if !s.skip(`"`) {
		return nil, false
	}
	end := bytes.IndexByte(s.rest, '"')
	if end < 0 {
		return nil, false
	}
	text, s.rest = s.rest[:end], s.rest[end+1:]
	return text, true
}

func (s *scanner) text() (text string, ok bool) {
	const maxLength = 256
	b, ok := s.quoted()
	if !ok || len(b) > maxLength {
		return "", false
	}
	for _, known := range &s.texts {
		if known == string(b) {
			return known, true
		}
	}
	if !isPlainText(b) {
		return "", false
	}
	text = string(b)
	s.texts[s.next], s.next = text, (s.next+1)%len(s.texts)
	return text, true
}

func (s *scanner) number() (n uint64, ok bool) {
	const maxDigits = 15 // keeps the number below 2^53
	digits := 0
	for ; digits < len(s.rest) && s.rest[digits]-'0' < 10; digits++ {
		n = n*10 + uint64(s.rest[digits]-'0')
	}
	ok = digits == 1 || digits > 1 && digits <= maxDigits && s.rest[0] != '0'
	s.rest = s.rest[digits:]
	return n, ok
}
