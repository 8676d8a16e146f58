package stream

import (
	"time"

	"github.com/parley-mesh/parley/internal/net/nonblock"
)

// A poller busy-polls briefly before its goroutine parks, because a wakeup takes longer than a fast reply. It polls
// only while messages arrive one at a time. Each unsuccessful poll lowers the score, and at zero polling is suspended
// for pollSkip reads.
type poller struct {
	limit time.Duration // 0 disables polling
	score int
	skip  int
}

const (
	pollScore = 8
	pollSkip  = 200
)

// try polls the socket for r, and reports whether a read returned data or an error.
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
