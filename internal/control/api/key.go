package api

import (
	"crypto/sha256"
	"fmt"

	"github.com/parley-mesh/parley/internal/protocol/valid"
)

// FitKey returns an idempotency key that a message can carry: key itself if it is valid, and otherwise its hash.
// Programs often generate keys that are too long.
func FitKey(key string) string {
	if valid.Key(key) == nil {
		return key
	}
	return fmt.Sprintf("%x", sha256.Sum256([]byte(key)))
}
