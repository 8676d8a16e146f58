//go:build integration

package matrix_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/sp"
)

// A cell is one combination in the matrix.
type cell struct {
	side    side
	program program
	row     row
	scheme  string
	listens bool // our side listens
}

func (c cell) String() string {
	who := "they listen"
	if c.listens {
		who = "we listen"
	}
	return fmt.Sprintf("%s/%s/%s to %s/%s/%s", c.side.name, c.program.name, c.row.ours, c.row.theirs, who, c.scheme)
}

// sizes lists the message sizes to test. A message over the limit must be refused.
var sizes = []int{0, 1, 1 << 20, limit, limit + 1}

// exchangeTimeout limits one conversation. It allows for a busy machine.
const exchangeTimeout = testwait.Limit

// run runs all conversations of a cell. The short form tests all sizes only with a Requester.
func (c cell) run(ctx context.Context, where *addresses, tls *credentials) error {
	for _, size := range sizes {
		if size != 1 && !testwait.Long() && (c.row.ours != "req" || !c.side.limits) {
			continue
		}
		if size > limit && !c.side.limits {
			continue
		}
		if size > limit && raceEnabled && c.scheme == "ipc" {
			continue // a refused peer reconnects, and mangos' ipc listener has a data race when closed during a handshake
		}
		for _, begins := range []direction{out, in} {
			if c.row.data&begins == 0 {
				continue
			}
			if c.tooLarge(begins, size) != "" && size <= limit {
				continue
			}
			for _, t := range c.conversations(begins, size) {
				if err := t.execute(ctx, where, tls); err != nil {
					return fmt.Errorf("%s: %w", t, err)
				}
			}
		}
	}
	return nil
}

// A conversation is one message and, if the role replies, its answer.
type conversation struct {
	cell
	begins                     direction
	message, answer            []byte
	oversized, oversizedAnswer bool // the message or the answer is over the limit
}

func (t conversation) String() string {
	who := "they begin"
	if t.begins == out {
		who = "we begin"
	}
	s := fmt.Sprintf("%s with %d bytes", who, len(t.message))
	if t.answer != nil {
		s += fmt.Sprintf(", answered with %d", len(t.answer))
	}
	return s
}

// conversations returns the conversations for messages of the given size.
func (c cell) conversations(begins direction, size int) []conversation {
	t := conversation{cell: c, begins: begins, message: body(size), oversized: size > limit}
	if !c.row.asks {
		return []conversation{t}
	}
	t.answer = body(size)
	if size <= limit {
		return []conversation{t}
	}
	back := t
	t.answer, back.message = body(1), body(1)
	back.oversized, back.oversizedAnswer = false, true
	return []conversation{t, back}
}

// body returns letters, which cats print unescaped. Each size has different content.
func body(size int) []byte {
	b := make([]byte, size)
	for i, x := 0, uint32(size); i < size; i++ {
		x = x*1664525 + 1013904223
		b[i] = 'a' + byte(x>>24)%26
	}
	return b
}

// execute runs the conversation between new ends. It chooses another port if some other process has taken the first.
func (t conversation) execute(ctx context.Context, where *addresses, tls *credentials) error {
	for try := 0; ; try++ {
		err := t.try(ctx, where, tls)
		if err == nil || try == 3 || !strings.Contains(strings.ToLower(err.Error()), "in use") {
			return err
		}
	}
}

func (t conversation) try(ctx context.Context, where *addresses, tls *credentials) (err error) {
	ctx, cancel := context.WithTimeout(ctx, exchangeTimeout)
	defer cancel()
	url, err := where.url(t.scheme)
	if err != nil {
		return err
	}
	if t.scheme != "tls+tcp" && t.scheme != "wss" {
		tls = nil
	}
	we := setup{role: t.row.ours, url: toDial(url), tls: tls}
	they := setup{role: t.row.theirs, url: toDial(url), tls: tls}
	if t.begins == out {
		we.begins, we.says, they.answer = true, t.message, t.answer
	} else {
		they.begins, they.says, we.answer = true, t.message, t.answer
	}
	var ours, theirs end
	if t.listens {
		we.url, we.listen = url, true
		if ours, err = t.side.open(we); err != nil {
			return fmt.Errorf("we listen: %w", err)
		}
		defer ours.close()
	}
	they.listen = !t.listens
	if they.listen {
		they.url = url
	}
	if theirs, err = t.program.open(they); err != nil {
		return fmt.Errorf("%s: %w", t.program.name, err)
	}
	defer theirs.close()
	defer func() {
		if cat, ok := theirs.(*catEnd); ok && err != nil {
			err = fmt.Errorf("%w; %w", err, cat.failure("was with us"))
		}
	}()
	if !t.listens {
		if ours, err = t.side.open(we); err != nil {
			return fmt.Errorf("we dial: %w", err)
		}
		defer ours.close()
	}
	begin, other := ours, theirs
	if t.begins == in {
		begin, other = theirs, ours
	}
	// Always wait for their end, because mangos has a data race when closed during a handshake. Wait for it first,
	// because our end may until then have a connection that theirs is about to abandon.
	if err := theirs.connected(ctx); err != nil {
		return err
	}
	if begin == ours {
		if err := ours.connected(ctx); err != nil {
			return err
		}
	}
	switch {
	case t.oversized && t.begins == out:
		if err := begin.say(ctx, t.message); !errors.Is(err, sp.ErrTooLarge) {
			return fmt.Errorf("sending it: %v, want %v", err, sp.ErrTooLarge)
		}
		return nil
	case t.oversized || t.oversizedAnswer:
		if err := begin.say(ctx, t.message); err != nil {
			return err
		}
		return t.expectRefusal(ctx, ours, begin, other)
	}
	if err := begin.say(ctx, t.message); err != nil {
		return err
	}
	if err := expect(ctx, other, t.message, "the message"); err != nil {
		return err
	}
	if t.row.asks {
		return expect(ctx, begin, t.answer, "the answer")
	}
	return nil
}

func expect(ctx context.Context, e end, want []byte, what string) error {
	got, err := e.hear(ctx)
	if err != nil {
		return fmt.Errorf("%s: %w", what, err)
	}
	if !bytes.Equal(got, want) {
		return fmt.Errorf("%s: heard %s, want %s", what, describe(got), describe(want))
	}
	return nil
}

// expectRefusal waits until our side has refused the oversized message, and checks that it was not delivered.
func (t conversation) expectRefusal(ctx context.Context, ours, begin, other end) error {
	poll := time.NewTicker(5 * time.Millisecond)
	defer poll.Stop()
	arrived := t.oversizedAnswer == (t.begins == out)
	for !ours.(*roleEnd).refused(t.scheme, arrived) {
		select {
		case <-poll.C:
		case <-ctx.Done():
			return fmt.Errorf("not refused: %+v", ours.(*roleEnd).Stats())
		}
	}
	last, what := other, "message"
	if t.oversizedAnswer {
		last, what = begin, "answer"
	}
	if b, ok := last.heard(); ok {
		return fmt.Errorf("the %s was heard all the same: %s", what, describe(b))
	}
	return nil
}

func describe(body []byte) string {
	if len(body) > 20 {
		return fmt.Sprintf("%d bytes (%q…)", len(body), body[:20])
	}
	return fmt.Sprintf("%q", body)
}
