package spcat

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/parley-mesh/parley/internal/await"
)

type Input interface {
	// Next returns the next body, or io.EOF after the last.
	Next(ctx context.Context) ([]byte, error)
	// Unfinished reports whether sending stopped before the input was used up.
	Unfinished() bool
}

type TooLongError struct {
	What  string
	Limit int // bytes
}

func (e *TooLongError) Error() string {
	return fmt.Sprintf("%s exceeds the limit of %d bytes", e.What, e.Limit)
}

func ReadAll(what string, r io.Reader, limit int) ([]byte, error) {
	b, err := io.ReadAll(io.LimitReader(r, int64(limit)+1))
	if err != nil {
		return nil, fmt.Errorf("cannot read %s: %w", what, err)
	}
	if len(b) > limit {
		return nil, &TooLongError{what, limit}
	}
	return b, nil
}

type repeated struct {
	body     []byte
	count    int // 0: no limit
	interval time.Duration
	last     time.Time
	returned int
}

// Repeat returns an Input that yields body count times, at least interval apart. A count of 0 means no limit if there
// is an interval, and once otherwise.
func Repeat(body []byte, count int, interval time.Duration) Input {
	if count == 0 && interval == 0 {
		count = 1
	}
	return &repeated{body: body, count: count, interval: interval}
}

func (r *repeated) Next(ctx context.Context) ([]byte, error) {
	if r.count > 0 && r.returned == r.count {
		return nil, io.EOF
	}
	if r.returned > 0 && r.interval > 0 && !await.Sleep(ctx, r.interval-time.Since(r.last)) {
		return nil, context.Cause(ctx)
	}
	if ctx.Err() != nil {
		return nil, context.Cause(ctx)
	}
	r.returned++
	r.last = time.Now()
	return r.body, nil
}

func (r *repeated) Unfinished() bool { return r.count > 0 && r.returned < r.count }

type lines struct {
	limit    int
	count    int // 0: all
	interval time.Duration
	last     time.Time
	returned int
	ended    bool
	waiting  bool // Next is still waiting to learn whether another line follows
	wanted   chan struct{}
	read     chan line
}

type line struct {
	body []byte
	err  error
}

// Lines returns the lines of r without their newlines, at least interval apart. It stops after
// count lines, unless count is 0. A line of more than limit bytes is a *TooLongError.
//
// The reading goroutine exits at the end of r or when ctx is done. A blocked read cannot be cancelled, so the
// goroutine may last as long as the process.
func Lines(ctx context.Context, r io.Reader, limit, count int, interval time.Duration) Input {
	l := &lines{limit: limit, count: count, interval: interval, wanted: make(chan struct{}), read: make(chan line, 1)}
	go l.scan(ctx, bufio.NewReaderSize(r, 64<<10))
	return l
}

// scan reads one line for each call of Next.
func (l *lines) scan(ctx context.Context, r *bufio.Reader) {
	for {
		select {
		case <-l.wanted:
		case <-ctx.Done():
			return
		}
		body, err := readLine(r, l.limit)
		l.read <- line{body, err} // buffered, so it never blocks
		if err != nil {
			return
		}
	}
}

func readLine(r *bufio.Reader, limit int) ([]byte, error) {
	var body []byte
	for {
		part, err := r.ReadSlice('\n')
		body = append(body, part...)
		end := len(body)
		if err == nil {
			end--
		}
		switch {
		case end > limit:
			return nil, &TooLongError{"a line of standard input", limit}
		case err == nil:
			return body[:end], nil
		case errors.Is(err, bufio.ErrBufferFull):
		case errors.Is(err, io.EOF) && len(body) > 0:
			return body, nil // the last line has no newline
		case errors.Is(err, io.EOF):
			return nil, io.EOF
		default:
			return nil, fmt.Errorf("cannot read standard input: %w", err)
		}
	}
}

func (l *lines) Next(ctx context.Context) ([]byte, error) {
	if l.ended || l.count > 0 && l.returned == l.count {
		l.ended = true
		return nil, io.EOF
	}
	l.waiting = true
	if l.returned > 0 && !await.Sleep(ctx, l.interval-time.Since(l.last)) {
		return nil, context.Cause(ctx)
	}
	select {
	case l.wanted <- struct{}{}:
	case <-ctx.Done():
		return nil, context.Cause(ctx)
	}
	select {
	case got := <-l.read:
		l.waiting = false
		if got.err != nil {
			l.ended = true
			return nil, got.err
		}
		l.returned++
		l.last = time.Now()
		return got.body, nil
	case <-ctx.Done():
		return nil, context.Cause(ctx)
	}
}

func (l *lines) Unfinished() bool { return !l.ended && !l.waiting }
