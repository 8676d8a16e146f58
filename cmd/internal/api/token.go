package api

import (
	"crypto/rand"
	"crypto/sha256"
	"crypto/subtle"
	"errors"
	"fmt"
	"os"
	"strings"
	"sync"
	"time"
)

// Lengths of a token, in characters.
const (
	minToken = 16
	maxToken = 1024
)

// CheckToken validates a token. The error never contains it.
func CheckToken(token string) error {
	if n := len(token); n < minToken || n > maxToken {
		return fmt.Errorf("the token has %d characters and must have between %d and %d", n, minToken, maxToken)
	}
	if strings.ContainsFunc(token, func(r rune) bool { return !inToken(r) }) {
		return errors.New("the token has characters other than letters, digits and -._~+/=")
	}
	return nil
}

// inToken reports whether r may be in a bearer token (RFC 6750).
func inToken(r rune) bool {
	return 'a' <= r && r <= 'z' || 'A' <= r && r <= 'Z' || '0' <= r && r <= '9' || strings.ContainsRune("-._~+/=", r)
}

// secret is a token that can be compared and not printed.
type secret [sha256.Size]byte

func newSecret(token string) secret { return sha256.Sum256([]byte(token)) }

// is compares in constant time.
func (s secret) is(token string) bool {
	other := newSecret(token)
	return subtle.ConstantTimeCompare(s[:], other[:]) == 1
}

func (secret) String() string   { return "(secret)" }
func (secret) GoString() string { return "(secret)" }

// writeToken replaces path with a new file that only its owner can read.
// It never writes through an existing file or link.
func writeToken(path, token string) error {
	if err := removeFile(path); err != nil {
		return err
	}
	f, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return err
	}
	_, err = f.WriteString(token + "\n")
	if err = errors.Join(err, f.Close()); err != nil {
		_ = os.Remove(path)
	}
	return err
}

// tickets each authenticate one stream, for a short time. Browsers cannot add a header to an
// EventSource or a WebSocket, and the token must stay out of URLs, which are logged.
type tickets struct {
	max  int
	life time.Duration

	mu    sync.Mutex
	until map[secret]time.Time
}

func newTickets(most int, life time.Duration) *tickets {
	return &tickets{max: most, life: life, until: make(map[secret]time.Time)}
}

// issue creates a ticket. ok is false when too many are unused.
func (t *tickets) issue(now time.Time) (ticket string, until time.Time, ok bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for s, end := range t.until {
		if !now.Before(end) {
			delete(t.until, s)
		}
	}
	if len(t.until) >= t.max {
		return "", time.Time{}, false
	}
	ticket, until = rand.Text(), now.Add(t.life)
	t.until[newSecret(ticket)] = until
	return ticket, until, true
}

// redeem uses a ticket up. Tickets are looked up by their hash, so the time that it
// takes tells nothing about those that there are.
func (t *tickets) redeem(ticket string, now time.Time) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	s := newSecret(ticket)
	end, ok := t.until[s]
	delete(t.until, s)
	return ok && now.Before(end)
}
