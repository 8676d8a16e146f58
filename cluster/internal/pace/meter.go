package pace

import (
	"context"
	"io"
	"sync"
	"time"

	"github.com/parley-mesh/parley/internal/await"
)

// meterStep is the time of the bytes that one read may bring. So a small message waits that long behind each bulk reader.
const meterStep = 50 * time.Millisecond

// Meter shares a rate of bytes among readers. The zero value is ready for concurrent use.
type Meter struct {
	mu   sync.Mutex
	paid time.Time // when all bytes so far are within the rate
}

// Reader returns r slowed to its share of rate, in bytes a second. Its waits end with ctx.
func (m *Meter) Reader(ctx context.Context, r io.Reader, rate int) io.Reader {
	return &meteredReader{m, ctx, r, int64(rate)}
}

type meteredReader struct {
	meter *Meter
	ctx   context.Context
	r     io.Reader
	rate  int64
}

func (r *meteredReader) Read(b []byte) (int, error) {
	step := max(r.rate/int64(time.Second/meterStep), 1)
	n, err := r.r.Read(b[:min(int64(len(b)), step)])
	if wait := r.meter.charge(time.Duration(int64(n) * int64(time.Second) / r.rate)); wait > 0 {
		await.Sleep(r.ctx, wait)
	}
	return n, err
}

// charge returns how long to wait for bytes that take cost.
func (m *Meter) charge(cost time.Duration) time.Duration {
	m.mu.Lock()
	defer m.mu.Unlock()
	if saved := time.Now().Add(-meterStep); m.paid.Before(saved) {
		m.paid = saved
	}
	m.paid = m.paid.Add(cost)
	return time.Until(m.paid)
}
