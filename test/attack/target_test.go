//go:build integration

package attack

import (
	"bufio"
	"bytes"
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"fmt"
	"log/slog"
	"maps"
	"math/big"
	"net"
	"os"
	"runtime"
	"sync"
	"sync/atomic"
	"time"

	"github.com/parley-mesh/parley/sp"
)

// A targetSpec configures a target. All but the first two and last two fields are copied to sp.Config.
type targetSpec struct {
	Puller           bool // if false, a Replier that echoes requests
	TLS              bool
	MaxMessage       int
	QueueBytes       int
	TotalBytes       int
	InFlight         int
	MaxPipes         int
	MaxPending       int
	HandshakeTimeout time.Duration
	StallTimeout     time.Duration
	ReplySize        int // size of a Replier's replies, except those to an asker
	FreeFiles        int // number of additional descriptors that the target may open
}

type report struct {
	Stats      sp.Stats
	Goroutines int
	Files      int           // open descriptors; -1 if unknown
	Heap       int64         // heap bytes; only live objects after settle
	Stack      int64         // bytes
	Allocated  int64         // bytes since the process started
	RSS        int64         // bytes; -1 if unknown
	CPU        time.Duration // since the process started; -1 if unknown
	Age        time.Duration // of the listener
	Lines      map[string]int
}

// A target answers each of these commands with a report.
const (
	cmdLook   = "look"   // reports immediately
	cmdSettle = "settle" // collects garbage first
)

// hello is the first line that a child process prints. Error is set if the process cannot play its role.
type hello struct {
	URL   string
	Cert  []byte // of a target with TLS
	Error string
}

// runTarget runs until standard input is closed, which happens when the test finishes or is killed.
func runTarget(spec targetSpec) error {
	sys := openSystem()
	lines := &lineCounter{lines: make(map[string]int)}
	cfg := sp.Config{
		MaxMessage: spec.MaxMessage, QueueBytes: spec.QueueBytes, TotalBytes: spec.TotalBytes, InFlight: spec.InFlight,
		MaxPipes: spec.MaxPipes, MaxPending: spec.MaxPending,
		HandshakeTimeout: spec.HandshakeTimeout, StallTimeout: spec.StallTimeout,
		Logger: slog.New(lines),
	}
	var first hello
	url := "tcp://127.0.0.1:0"
	if spec.TLS {
		cert, err := newCertificate()
		if err != nil {
			return err
		}
		cfg.TLS = &tls.Config{Certificates: []tls.Certificate{cert}}
		first.Cert = cert.Certificate[0]
		url = "tls+" + url
	}
	srv, err := listen(url, spec, cfg)
	if err != nil {
		return err
	}
	first.URL = srv.URL()
	began := time.Now()
	answers := json.NewEncoder(os.Stdout)
	if spec.FreeFiles > 0 {
		if err := sys.limitFiles(spec.FreeFiles); err != nil {
			first.Error = err.Error()
		}
	}
	if err := answers.Encode(first); err != nil {
		return err
	}
	commands := bufio.NewScanner(os.Stdin)
	for commands.Scan() {
		if commands.Text() == cmdSettle {
			for range 3 { // a sync.Pool keeps objects for two collections
				runtime.GC()
			}
		}
		var m runtime.MemStats
		runtime.ReadMemStats(&m)
		err := answers.Encode(report{
			Stats: srv.Stats(), Goroutines: runtime.NumGoroutine(), Files: sys.files(),
			Heap: int64(m.HeapAlloc), Stack: int64(m.StackInuse), Allocated: int64(m.TotalAlloc), RSS: sys.rss(),
			CPU: sys.cpu(), Lines: lines.snapshot(), Age: time.Since(began), // Age last: it bounds Lines
		})
		if err != nil {
			return err
		}
	}
	return srv.Close()
}

type server interface {
	URL() string
	Stats() sp.Stats
	Close() error
}

func listen(url string, spec targetSpec, cfg sp.Config) (server, error) {
	if spec.Puller {
		return sp.ListenPuller(url, func(context.Context, sp.Inbound) {}, cfg)
	}
	return sp.ListenReplier(url, func(_ context.Context, in sp.Inbound) []byte {
		if spec.ReplySize > 0 && len(in.Body) != probeSize {
			return make([]byte, spec.ReplySize)
		}
		return bytes.Clone(in.Body)
	}, cfg)
}

// newCertificate returns a self-signed certificate.
func newCertificate() (tls.Certificate, error) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return tls.Certificate{}, err
	}
	template := &x509.Certificate{
		SerialNumber: big.NewInt(1), IPAddresses: []net.IP{net.IPv4(127, 0, 0, 1)},
		NotBefore: time.Now().Add(-time.Hour), NotAfter: time.Now().Add(time.Hour),
		IsCA: true, BasicConstraintsValid: true,
	}
	der, err := x509.CreateCertificate(rand.Reader, template, template, &key.PublicKey, key)
	return tls.Certificate{Certificate: [][]byte{der}, PrivateKey: key}, err
}

func clientTLS(cert []byte) (*tls.Config, error) {
	c, err := x509.ParseCertificate(cert)
	if err != nil {
		return nil, err
	}
	pool := x509.NewCertPool()
	pool.AddCert(c)
	return &tls.Config{RootCAs: pool}, nil
}

// A lineCounter is a slog.Handler that only counts how often each message is logged.
type lineCounter struct {
	mu    sync.Mutex
	lines map[string]int
}

func (*lineCounter) Enabled(_ context.Context, l slog.Level) bool { return l >= slog.LevelInfo }
func (c *lineCounter) WithAttrs([]slog.Attr) slog.Handler         { return c }
func (c *lineCounter) WithGroup(string) slog.Handler              { return c }

func (c *lineCounter) Handle(_ context.Context, r slog.Record) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.lines[r.Message]++
	return nil
}

func (c *lineCounter) snapshot() map[string]int {
	c.mu.Lock()
	defer c.mu.Unlock()
	lines := make(map[string]int, len(c.lines))
	maps.Copy(lines, c.lines)
	return lines
}

// probeSize is the length of an asker's requests.
const probeSize = 64

type latencies struct {
	Requests, Failed int
	P50, P99, Max    time.Duration
	Error            string // the most recent failure
}

func (l latencies) String() string {
	return fmt.Sprintf("%d requests, p50 %v, p99 %v, max %v", l.Requests, l.P50, l.P99, l.Max)
}

// cmdLatencies makes an asker report its latencies since the previous command.
const cmdLatencies = "tell"

// runAsker sends a target about 100 requests per second and reports their latencies.
func runAsker(of hello) error {
	var cfg sp.Config
	if of.Cert != nil {
		var err error
		if cfg.TLS, err = clientTLS(of.Cert); err != nil {
			return err
		}
	}
	ctx, cancel := context.WithTimeout(context.Background(), soon)
	req, err := sp.DialRequestConn(ctx, of.URL, cfg)
	cancel()
	if err != nil {
		return err
	}
	defer req.Close()
	body := make([]byte, probeSize)
	d := newProber(func(ctx context.Context) error {
		_, err := req.Request(ctx, body)
		return err
	})
	defer d.close()

	answers := json.NewEncoder(os.Stdout)
	if err := answers.Encode(hello{URL: of.URL}); err != nil {
		return err
	}
	commands := bufio.NewScanner(os.Stdin)
	for commands.Scan() {
		if err := answers.Encode(d.drain()); err != nil {
			return err
		}
	}
	return nil
}

// A prober sends about 100 requests per second and records the results.
type prober struct {
	mu   sync.Mutex
	took []time.Duration
	seen latencies // only Failed and Error are used

	stop atomic.Bool
	wg   sync.WaitGroup
}

func newProber(ask func(context.Context) error) *prober {
	d := &prober{}
	d.wg.Go(func() {
		for !d.stop.Load() {
			ctx, cancel := context.WithTimeout(context.Background(), soon)
			began := time.Now()
			err := ask(ctx)
			took := time.Since(began)
			cancel()
			d.mu.Lock()
			if d.took = append(d.took, took); err != nil {
				d.seen.Failed++
				d.seen.Error = err.Error()
			}
			d.mu.Unlock()
			time.Sleep(10 * time.Millisecond) // paces the requests
		}
	})
	return d
}

// drain returns the latencies since the previous call.
func (d *prober) drain() latencies {
	d.mu.Lock()
	defer d.mu.Unlock()
	l := summary(d.took)
	l.Failed, l.Error = d.seen.Failed, d.seen.Error
	d.took, d.seen = d.took[:0], latencies{}
	return l
}

func (d *prober) close() {
	d.stop.Store(true)
	d.wg.Wait()
}
