package pace

import (
	"context"
	"io"
	"sync"
	"time"

	"github.com/parley-mesh/parley/internal/await"
)

// meterStep limits each read to the bytes that the rate allows in this duration.
const meterStep = 50 * time.Millisecond

// A reader counts as light while it stays within a burst of lightBurst bytes plus lightRate bytes per second. Light
// readers do not wait behind bulk transfers, and the allowance is enough for handshakes and pings.
const (
	lightBurst = 8 << 10
	lightRate  = 256
)

// Meter shares a byte rate among readers. The zero value is ready for concurrent use.
type Meter struct {
	mu        sync.Mutex
	paid      time.Time // time by which the rate will have covered all bytes read so far
	lightPaid time.Time // like paid, counting only light readers
}

// Reader returns a reader that throttles r to its share of rate, in bytes per second. It stops throttling when ctx is
// done.
func (m *Meter) Reader(ctx context.Context, r io.Reader, rate int) io.Reader {
	return &meteredReader{meter: m, ctx: ctx, r: r, rate: int64(rate)}
}

type meteredReader struct {
	meter     *Meter
	ctx       context.Context
	r         io.Reader
	rate      int64
	recovered time.Time // when the full lightBurst is available again
}

func (r *meteredReader) Read(b []byte) (int, error) {
	step := max(r.rate/int64(time.Second/meterStep), 1)
	n, err := r.r.Read(b[:min(int64(len(b)), step)])
	if wait := r.meter.charge(time.Duration(int64(n)*int64(time.Second)/r.rate), r.isLight(n)); wait > 0 {
		await.Sleep(r.ctx, wait)
	}
	return n, err
}

func (r *meteredReader) isLight(n int) bool {
	const most = lightBurst * time.Second / lightRate
	debt := max(time.Until(r.recovered), 0) + time.Duration(n)*time.Second/lightRate
	r.recovered = time.Now().Add(min(debt, most))
	return debt <= most
}

// charge accounts for a read, and returns how long the reader must wait. cost is the read's size divided by the rate.
func (m *Meter) charge(cost time.Duration, light bool) time.Duration {
	m.mu.Lock()
	defer m.mu.Unlock()
	wait := book(&m.paid, cost)
	if light {
		return book(&m.lightPaid, cost)
	}
	return wait
}

func book(paid *time.Time, cost time.Duration) time.Duration {
	if saved := time.Now().Add(-meterStep); paid.Before(saved) {
		*paid = saved
	}
	*paid = paid.Add(cost)
	return time.Until(*paid)
}
