//go:build integration

package leaves

import (
	"bytes"
	"context"
	"crypto/sha256"
	"fmt"
	"io"
	"math/rand/v2"
	"net/netip"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/internal/auth/pki"
	"github.com/parley-mesh/parley/internal/testutil/simnet"
	"github.com/parley-mesh/parley/unicast"
)

// jobs installs two handlers: a stream that replies with the hash of its input, and a 20 s job that increments runs.
func jobs(t *testing.T, runs *atomic.Int64) func(*parley.Config) {
	mux := unicast.NewMux()
	must(t, mux.RouteStream("hash", unicast.StreamHandlerFunc(func(ctx context.Context, s *unicast.Stream) error {
		hash := sha256.New()
		if _, err := io.Copy(hash, s.Reader(ctx)); err != nil {
			return err
		}
		return s.Send(ctx, hash.Sum(nil))
	})))
	must(t, mux.Func("job", func(context.Context, unicast.Message) ([]byte, error) {
		runs.Add(1)
		time.Sleep(20 * time.Second)
		return []byte("done"), nil
	}))
	return func(cfg *parley.Config) { cfg.Handler = mux }
}

// upload streams size random bytes and verifies their hash.
func upload(ctx context.Context, from, to *node, size int64) error {
	s, err := from.Mail.Stream(ctx, to.Name(), "hash")
	if err != nil {
		return err
	}
	defer s.Close()
	hash := sha256.New()
	if _, err := io.CopyN(io.MultiWriter(hash, s.Writer(ctx)), rand.NewChaCha8([32]byte{}), size); err != nil {
		return err
	}
	if err := s.CloseWrite(ctx); err != nil {
		return err
	}
	if sum, err := s.Recv(ctx); err != nil || !bytes.Equal(sum, hash.Sum(nil)) {
		return fmt.Errorf("the hash is %x, %v", sum, err)
	}
	return nil
}

// limitLink limits the bandwidth of n and of all far hosts created after it.
func (w *world) limitLink(n *node, rate int64, buffer time.Duration) {
	w.net.Add(simnet.Fault{Rate: rate, Buffer: buffer, Hits: func(a, b netip.Addr) bool {
		return isFar(a) && a.As4()[3] >= n.first.As4()[3] || isFar(b) && b.As4()[3] >= n.first.As4()[3]
	}})
}

func TestWorkBetweenLeavesSurvivesPathChanges(t *testing.T) {
	for name, change := range map[string]func(w *world, from, to *node){
		"the sender moves":   func(w *world, from, _ *node) { from.process.Move(w.newAddress(true)) },
		"the receiver moves": func(w *world, _, to *node) { to.process.Move(w.newAddress(true)) },
		"a home stops":       func(w *world, from, _ *node) { must(w.t, w.busiestHome().stop()) },
		"a home is killed":   func(w *world, from, _ *node) { w.busiestHome().process.Kill() },
		"a home goes silent": func(w *world, from, _ *node) { w.cut(w.busiestHome()) },
	} {
		t.Run(name, func(t *testing.T) {
			simulate(t, func(t *testing.T, w *world) {
				var runs atomic.Int64
				w.members(3)
				from, to := w.leaf("from"), w.leaf("to", jobs(t, &runs))
				w.settle()
				w.limitLink(from, 2_000_000, 100*time.Millisecond)
				ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
				defer cancel()
				results := make(chan error, 2)
				go func() { results <- upload(ctx, from, to, 3<<20) }()
				go func() { results <- from.Mail.Send(ctx, "to", "job", nil) }()
				time.Sleep(4 * time.Second)
				change(w, from, to)
				must(t, <-results)
				must(t, <-results)
				if runs.Load() != 1 {
					t.Errorf("the job ran %d times, want 1", runs.Load())
				}
			})
		})
	}
}

func (w *world) busiestHome() (busiest *node) {
	for _, n := range w.nodes {
		if busiest == nil || n.Cluster.Stats().Leaves.Spliced > busiest.Cluster.Stats().Leaves.Spliced {
			busiest = n
		}
	}
	return busiest
}

// The stream saturates the links while other members are available as homes. The leaves must not switch and resend
// it.
func TestThinLinkCarriesAStreamOnce(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		const size, rate = 2 << 20, 250_000
		members := w.members(4)
		from, to := w.leaf("from"), w.leaf("to", jobs(t, new(atomic.Int64)))
		w.settle()
		w.limitLink(to, rate, 2*time.Second)
		took := timed(func() { must(t, upload(t.Context(), from, to, size)) })
		if ideal := size * 8 * time.Second / rate; took > ideal*5/4 {
			t.Errorf("the upload took %v, want at most 25%% over the ideal %v", took, ideal)
		}
		wantNoFailureOf(t, "to", append(members, from)...)
	})
}

func TestLargeCertificates(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		tags := make(map[string]string)
		for i := range 12 {
			tags[fmt.Sprint("tag", i)] = fmt.Sprintf("%.24x", sha256.Sum256([]byte{byte(i)}))
		}
		w.certificate = pki.Leaf{Tags: tags}
		s := w.site()
		if !strings.Contains(s.a.log.String(), "is sent separately") {
			t.Fatal("the certificate is not large")
		}
		for _, pair := range s.pairs() {
			must(t, pair[0].Mail.Send(t.Context(), pair[1].Name(), "", nil))
		}
		_, err := w.authority.Issue(s.a.Cluster.Identity().Dir(), "a", w.certificate)
		must(t, err)
		time.Sleep(15 * time.Second)
		must(t, s.a.Cluster.SetTags(map[string]string{"renewed": "yes"}))
		late := w.member("late")
		w.within(3*time.Second, "the tag is known", func() bool {
			m, _ := s.b.Cluster.Member("a")
			return m.Tags["renewed"] == "yes" && list([]*node{late}, []*node{s.a}, cluster.Alive)
		})
		wantNoFailureOf(t, "a", s.member, s.b)
	})
}
