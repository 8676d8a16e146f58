// Package jsonlimit rejects JSON that encoding/json would need many times its size to decode:
// deep nesting, many tiny members, long keys, or invalid UTF-8.
package jsonlimit

import (
	"errors"
	"fmt"
	"unicode/utf8"
)

// The limits are far above what Parley writes.
const (
	maxDepth   = 32
	maxMembers = 512  // total in all arrays and objects
	maxKey     = 1024 // bytes
)

var (
	errUTF8    = errors.New("the text is not UTF-8")
	errDepth   = fmt.Errorf("arrays and objects are nested more than %d deep", maxDepth)
	errMembers = fmt.Errorf("arrays and objects have more than %d members", maxMembers)
	errKey     = fmt.Errorf("a key has more than %d bytes", maxKey)
)

// Check returns an error if data exceeds a limit or is not UTF-8. It does not validate the syntax.
func Check(data []byte) error {
	if !utf8.Valid(data) {
		return errUTF8
	}
	var depth, members, lastString int
	for i := 0; i < len(data); i++ {
		switch data[i] {
		case '"':
			lastString = stringLength(data[i+1:])
			i += lastString + 1
		case ':':
			if lastString > maxKey {
				return errKey
			}
		case '[', '{':
			if depth++; depth > maxDepth {
				return errDepth
			}
		case ']', '}':
			depth--
		case ',':
			if members++; members >= maxMembers {
				return errMembers
			}
		}
	}
	return nil
}

func stringLength(data []byte) (n int) {
	for ; n < len(data) && data[n] != '"'; n++ {
		if data[n] == '\\' {
			n++
		}
	}
	return n
}
