package protocol

import (
	"crypto/sha256"
	"encoding/hex"
	"strconv"
)

// BindKey binds an idempotency key to one kind and topic, for a caller that may use only some topics. With a plain
// key, such a caller could block a message on another topic.
//
// A caller's rights may change between two attempts, so receivers and outboxes treat the bound and the plain key as the
// same. The bound form is part of the wire format and of stored files.
func BindKey(kind, topic, key string) string {
	text := strconv.AppendQuote(make([]byte, 0, 256), kind)
	text = strconv.AppendQuote(append(text, ' '), topic)
	text = strconv.AppendQuote(append(text, ' '), key)
	sum := sha256.Sum256(text)
	return hex.EncodeToString(sum[:])
}
