package spcat

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"time"
)

// Input gives the bodies to send, one after the other, and at last io.EOF.
type Input interface {
	Next(ctx context.Context) ([]byte, error)
	// Unfinished reports whether bodies were left after the last call of Next.
	Unfinished() bool
}

// TooLongError says that a line, or a file, is larger than a message may be.
type TooLongError struct {
	What  string
	Limit int // bytes
}

func (e *TooLongError) Error() string {
	return fmt.Sprintf("%s is more than the limit of %d bytes", e.What, e.Limit)
}

// ReadAll reads one body.
func ReadAll(what string, r io.Reader, limit int) ([]byte, error) {
	b, err := io.ReadAll(io.LimitReader(r, int64(limit)+1))
	if err != nil {
		return nil, fmt.Errorf("%s could not be read: %w", what, err)
	}
	if len(b) > limit {
		return nil, &TooLongError{what, limit}
	}
	return b, nil
}

// repeated is one body, again and again.
type repeated struct {
	body     []byte
	count    int // 0: without end
	interval time.Duration
	last     time.Time
	given    int
}

// Repeat gives body count times, interval after the one before, as long as sending it
// took no longer. A count of 0 means without end, when there is an interval, and else
// once.
func Repeat(body []byte, count int, interval time.Duration) Input {
	if count == 0 && interval == 0 {
		count = 1
	}
	return &repeated{body: body, count: count, interval: interval}
}

func (r *repeated) Next(ctx context.Context) ([]byte, error) {
	if r.count > 0 && r.given == r.count {
		return nil, io.EOF
	}
	if r.given > 0 && r.interval > 0 && !sleep(ctx, r.interval-time.Since(r.last)) {
		return nil, context.Cause(ctx)
	}
	if ctx.Err() != nil {
		return nil, context.Cause(ctx)
	}
	r.given++
	r.last = time.Now()
	return r.body, nil
}

func (r *repeated) Unfinished() bool { return r.count > 0 && r.given < r.count }

// lines are the lines of a reader.
type lines struct {
	limit    int
	count    int // 0: all
	interval time.Duration
	last     time.Time
	given    int
	over     bool
	idle     bool // nobody knows whether there is one more
	wanted   chan struct{}
	read     chan line
}

type line struct {
	body []byte
	err  error
}

// Lines gives the lines of r, without their ends, at most count of them (0: all) and
// interval apart. A line over limit bytes is a *TooLongError. The goroutine that reads
// ends with r, with the last line that is wanted, or with ctx; but a read that is under
// way cannot be ended, so it may last as long as the process.
func Lines(ctx context.Context, r io.Reader, limit, count int, interval time.Duration) Input {
	l := &lines{limit: limit, count: count, interval: interval, wanted: make(chan struct{}), read: make(chan line, 1)}
	go l.scan(ctx, bufio.NewReaderSize(r, 64<<10))
	return l
}

// scan reads a line whenever one is wanted.
func (l *lines) scan(ctx context.Context, r *bufio.Reader) {
	for {
		select {
		case <-l.wanted:
		case <-ctx.Done():
			return
		}
		body, err := readLine(r, l.limit)
		l.read <- line{body, err} // has room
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
			return body, nil // the last line has no end
		case errors.Is(err, io.EOF):
			return nil, io.EOF
		default:
			return nil, fmt.Errorf("standard input could not be read: %w", err)
		}
	}
}

func (l *lines) Next(ctx context.Context) ([]byte, error) {
	if l.over || l.count > 0 && l.given == l.count {
		l.over = true
		return nil, io.EOF
	}
	l.idle = true
	if l.given > 0 && !sleep(ctx, l.interval-time.Since(l.last)) {
		return nil, context.Cause(ctx)
	}
	select {
	case l.wanted <- struct{}{}:
	case <-ctx.Done():
		return nil, context.Cause(ctx)
	}
	select {
	case got := <-l.read:
		l.idle = false
		if got.err != nil {
			l.over = true
			return nil, got.err
		}
		l.given++
		l.last = time.Now()
		return got.body, nil
	case <-ctx.Done():
		return nil, context.Cause(ctx)
	}
}

func (l *lines) Unfinished() bool { return !l.over && !l.idle }
