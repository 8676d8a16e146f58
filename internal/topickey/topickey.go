// Package topickey binds an idempotency key to one kind and topic, for a caller that may use only some of them.
// Its plain key could block a message on another topic, or at an old receiver fetch that one's reply.
//
// A caller's rights may change between two tries. So mailboxes and outboxes take a message with the bound key for
// a repeat of the one with the plain key, and the reverse.
package topickey

import (
	"crypto/sha256"
	"encoding/hex"
	"strconv"
)

// Bind returns the bound form of key. It is part of the wire format, and of stored files.
func Bind(kind, topic, key string) string {
	text := strconv.AppendQuote(make([]byte, 0, 256), kind)
	text = strconv.AppendQuote(append(text, ' '), topic)
	text = strconv.AppendQuote(append(text, ' '), key)
	sum := sha256.Sum256(text)
	return hex.EncodeToString(sum[:])
}
