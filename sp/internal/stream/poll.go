package stream

import (
	"time"

	"github.com/parley-mesh/parley/internal/net/nonblock"
)

// poller retries a read briefly before its goroutine parks, because a wake-up takes longer than a
// quick answer. It polls only while messages come one at a time. Each miss lowers the score, and at
// zero it skips pollSkip reads.
type poller struct {
	limit time.Duration // 0: off
	score int
	skip  int
}

const (
	pollScore = 8
	pollSkip  = 200
)

// try polls for r, and reports whether something was read or went wrong.
func (p *poller) try(r *Reader, fd uintptr) bool {
	if r.burst > 1 {
		return false
	}
	if p.skip > 0 {
		p.skip--
		return false
	}
	for end := time.Now().Add(p.limit); ; {
		if r.readNow(fd); !nonblock.WouldBlock(r.err) {
			p.score = min(p.score+1, pollScore)
			return true
		}
		if !time.Now().Before(end) {
			break
		}
	}
	if p.score -= 2; p.score <= 0 {
		p.score, p.skip = 2, pollSkip
	}
	return false
}
