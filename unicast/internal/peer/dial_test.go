package peer

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/testutil/simnet"
	"github.com/parley-mesh/parley/sp"
)

func TestWaitPolicyDecidesHowLongConnectWaits(t *testing.T) {
	withPool(t, func(f *fixture) {
		const outage = 20 * time.Second
		time.AfterFunc(outage, f.partition(f.start("a").host))
		start, patient := time.Now(), make(chan error, 1)
		go func() { patient <- f.connectErr("a", UntilOpen, time.Minute) }()

		f.wantErr("NextDial", f.connectErr("a", NextDial, time.Minute), errNoConnection)
		f.wantErr("FirstDial", f.connectErr("a", FirstDial, time.Minute), errNoConnection)
		if took := time.Since(start); took != DialTimeout {
			f.Errorf("NextDial and FirstDial together took %v, want %v", took, DialTimeout)
		}
		f.wantErr("UntilOpen", <-patient, nil)
		if delay := time.Since(start) - outage; delay > 3*time.Second {
			f.Errorf("connected %v after the repair, want at most 3s", delay)
		}
	})
}

func TestRedialsBackOffAndStopWithTheLastCaller(t *testing.T) {
	withPool(t, func(f *fixture) {
		f.start("a").host.Kill()
		f.wantErr("connect", f.connectErr("a", UntilOpen, 20*time.Second), context.DeadlineExceeded)
		synctest.Wait()
		dials := f.pool.Counters.Dials.Load()
		if dials < 10 || dials > 30 {
			f.Errorf("%d dials in 20 s, want about 15", dials)
		}
		sleep(time.Minute)
		if more := f.pool.Counters.Dials.Load() - dials; more != 0 {
			f.Errorf("%d dials without a caller", more)
		}
	})
}

func TestDialSucceedsWhenTheRoundTripExceedsDialTimeout(t *testing.T) {
	withPool(t, func(f *fixture) {
		f.degrade(f.start("a").host, simnet.Fault{Latency: 1500 * time.Millisecond})
		l := f.connect(Calls, "a")
		sleep(30 * time.Second)
		f.wantErr("call", <-f.call(l, 0), nil)
	})
}

func TestStalledHandshakeIsReportedToTheRouter(t *testing.T) {
	withPool(t, func(f *fixture) {
		host := f.startHost()
		entry := listing{host: host.Addr(), instance: 1}
		mute, err := host.Listen(entry.endpoint(ServiceCalls).HostPort())
		f.wantErr("listen", err, nil)
		defer mute.Close()
		f.directory.set("a", entry)
		if _, failure := f.pool.Connect(f.within(time.Minute), Calls, "a", NextDial); failure == nil || len(f.router.suspected.all()) == 0 {
			f.Errorf("got failure %v and router reports %q, want a failure and a report", failure, f.router.suspected.all())
		}
	})
}

func TestTLSEndpointNeedsACertificate(t *testing.T) {
	withPool(t, func(f *fixture) {
		err := f.pool.ProbeDirectly(f.Context(), "a", codec.Endpoint{URL: "tls+tcp://192.0.2.99:7001"})
		f.wantErr("probe", err, sp.ErrIdentity)
	})
}
