package frame

import (
	"bytes"
	"encoding/json/jsontext"
	"encoding/json/v2"
	"unicode/utf8"
)

// maxCachedLine limits the memory that a Reader keeps for its lineCache.
const maxCachedLine = 1 << 10

// lineCache remembers the last line that was decoded. Consecutive lines usually differ only in a few variables, such as
// the ref and the size, and updating those in the last frame is several times faster than decoding a line.
type lineCache struct {
	line      []byte // empty if no frame can be reused
	variables []span // in the order of the line
}

// A span is the position of a variable's value in the cached line.
type span struct {
	start, end int
	into       json.Unmarshaler
	hasChanged bool // into may no longer hold the value of the cached line
}

// A variable is a field of a frame's struct that decodes its value into a destination, and records the value's position
// in a lineCache. Decoding must overwrite the whole destination.
type variable struct {
	cache *lineCache
	into  json.Unmarshaler
}

func (c *lineCache) variable(into json.Unmarshaler) variable { return variable{c, into} }

func (v *variable) UnmarshalJSONFrom(dec *jsontext.Decoder) error {
	value, err := dec.ReadValue()
	if err != nil || value.Kind() == 'n' {
		return err
	}
	end := int(dec.InputOffset())
	v.cache.variables = append(v.cache.variables, span{end - len(value), end, v.into, false})
	return v.into.UnmarshalJSON(value)
}

func (c *lineCache) reset() { c.line, c.variables = c.line[:0], c.variables[:0] }

// keep caches the line that was just decoded. Its frame must contain nothing that a caller could modify.
func (c *lineCache) keep(line []byte) {
	if len(line) <= maxCachedLine {
		c.line = append(c.line, line...)
	}
}

// update reports whether line differs from the cached line only in its variables, and decodes those. If it reports
// false, the caller must reset the cache and decode the whole line.
func (c *lineCache) update(line []byte) bool {
	if len(c.line) == 0 || len(line) > maxCachedLine {
		return false
	}
	compared := 0
	for i := range c.variables {
		v := &c.variables[i]
		rest, ok := bytes.CutPrefix(line, c.line[compared:v.start])
		cached := c.line[v.start:v.end]
		value := cached
		if cached[0] != '"' || !bytes.HasPrefix(rest, cached) { // a number may continue after the same digits
			value = leadingValue(rest)
		}
		if !ok || len(value) == 0 {
			return false
		}
		v.hasChanged = v.hasChanged || !bytes.Equal(value, cached)
		if v.hasChanged && v.into.UnmarshalJSON(value) != nil {
			return false
		}
		line, compared = rest[len(value):], v.end
	}
	return bytes.Equal(line, c.line[compared:])
}

// leadingValue returns the unsigned integer, plain string or flat object at the start of b, or nothing. An object may
// be invalid JSON.
func leadingValue(b []byte) []byte {
	n := 0
	switch {
	case len(b) == 0:
	case b[0] == '"':
		if end := 1 + bytes.IndexByte(b[1:], '"'); end > 0 && isPlainText(b[1:end]) {
			n = end + 1
		}
	case b[0] == '{':
		if end := bytes.IndexByte(b, '}'); utf8.Valid(b[:end+1]) {
			n = end + 1
		}
	case b[0] == '0':
		n = 1
	default:
		for n < len(b) && '0' <= b[n] && b[n] <= '9' {
			n++
		}
	}
	return b[:n]
}

// A parserPair gives the frames of listeners and those of calls a parser each, and so a lineCache each, because the two
// alternate in a session that does both.
type parserPair[P any] struct{ listeners, calls *P }

func (pair *parserPair[P]) choose(line []byte, listenerPrefix string) *P {
	p := &pair.calls
	if bytes.HasPrefix(line, []byte(listenerPrefix)) {
		p = &pair.listeners
	}
	if *p == nil {
		*p = new(P)
	}
	return *p
}
