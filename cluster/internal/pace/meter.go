package pace

import (
	"context"
	"io"
	"sync"
	"time"

	"github.com/parley-mesh/parley/internal/await"
)

// meterStep is the time of the bytes that one read may bring.
const meterStep = 50 * time.Millisecond

// A reader is light while it stays within lightBurst bytes, and lightRate more in a second. That is enough for a
// handshake and for pings, which thus wait behind no bulk.
const (
	lightBurst = 8 << 10
	lightRate  = 256
)

// Meter shares a rate of bytes among readers. The zero value is ready for concurrent use.
type Meter struct {
	mu        sync.Mutex
	paid      time.Time // when all bytes so far are within the rate
	lightPaid time.Time // the same for those of light readers
}

// Reader returns r slowed to its share of rate, in bytes a second. Its waits end with ctx.
func (m *Meter) Reader(ctx context.Context, r io.Reader, rate int) io.Reader {
	return &meteredReader{meter: m, ctx: ctx, r: r, rate: int64(rate)}
}

type meteredReader struct {
	meter     *Meter
	ctx       context.Context
	r         io.Reader
	rate      int64
	recovered time.Time // when it has its whole lightBurst again
}

func (r *meteredReader) Read(b []byte) (int, error) {
	step := max(r.rate/int64(time.Second/meterStep), 1)
	n, err := r.r.Read(b[:min(int64(len(b)), step)])
	if wait := r.meter.charge(time.Duration(int64(n)*int64(time.Second)/r.rate), r.isLight(n)); wait > 0 {
		await.Sleep(r.ctx, wait)
	}
	return n, err
}

// isLight reports whether a read of n bytes is that of a light reader.
func (r *meteredReader) isLight(n int) bool {
	const most = lightBurst * time.Second / lightRate
	debt := max(time.Until(r.recovered), 0) + time.Duration(n)*time.Second/lightRate
	r.recovered = time.Now().Add(min(debt, most))
	return debt <= most
}

// charge returns how long to wait for bytes that take cost.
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
