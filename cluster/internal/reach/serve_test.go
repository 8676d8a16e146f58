package reach

import (
	"context"
	"errors"
	"fmt"
	"net"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/homeconn"
	"github.com/parley-mesh/parley/cluster/internal/wire"
)

func succeed(context.Context) error { return nil }

func hang(ctx context.Context) error {
	<-ctx.Done()
	return ctx.Err()
}

func named(name string) func() (string, error) {
	return func() (string, error) { return name, nil }
}

func wantRefusal(t *testing.T, err error, cause byte) {
	t.Helper()
	if refused, ok := errors.AsType[*homeconn.RefusedError](err); !ok || refused.Cause != cause {
		t.Errorf("got error %v, want a refusal with cause %d", err, cause)
	}
}

func TestDialBackReportsItsOutcome(t *testing.T) {
	for name, c := range map[string]struct {
		connect        func(context.Context) error // nil dials a closed port
		timeout, takes time.Duration
		want           byte
	}{
		"connected":         {succeed, time.Second, 0, wire.Connected},
		"refused":           {nil, time.Second, 0, wire.PortRefused},
		"timed out":         {hang, time.Second, time.Second, wire.NoAnswer},
		"excessive timeout": {hang, time.Minute, 20 * time.Second, wire.NoAnswer},
	} {
		simulate(t, name, func(t *testing.T) {
			f := newFixture(t, setup{})
			f.dialer.connect = c.connect
			if c.connect == nil {
				_, refused := f.port.Network.DialContext(t.Context(), at(ownIP).String())
				f.dialer.connect = func(context.Context) error { return refused }
			}
			began := time.Now()
			outcome, err := f.ServeCheck(wire.Check{Addr: at(linkIP), Timeout: c.timeout}, ip(linkIP), nil)
			must(t, err)
			equal(t, "outcome", outcome, c.want)
			equal(t, "duration", time.Since(began), c.takes)
		})
	}
}

func TestDialBackIsNotDirectedAtThisHostOrLink(t *testing.T) {
	const linkLocal = "fe80::2"
	for _, c := range []struct {
		target, from string
		isDialed     bool
	}{
		{linkIP, publicIP, true},
		{loopback, loopback, true},
		{linkLocal, linkLocal, true},
		{loopback, linkIP, false},
		{linkLocal, linkIP, false},
		{"0.0.0.0", linkIP, false},
		{"", linkIP, false},
	} {
		simulate(t, c.target+" from "+c.from, func(t *testing.T) {
			f := newFixture(t, setup{})
			f.dialer.connect = succeed
			outcome, err := f.ServeCheck(wire.Check{Addr: at(c.target)}, ip(c.from), nil)
			must(t, err)
			equal(t, "connected", outcome == wire.Connected, c.isDialed)
			equal(t, "dialed", len(f.find("dial back")) == 1, c.isDialed)
		})
	}
}

func TestChecksAreRateLimited(t *testing.T) {
	otherHost := func(i int) wire.Check { return wire.Check{Addr: at(fmt.Sprint("10.1.0.", i+1))} }
	for name, c := range map[string]struct {
		check  func(i int) wire.Check
		caller func() (string, error)
		burst  int
		every  time.Duration
	}{
		"dials to the caller":        {func(int) wire.Check { return wire.Check{Addr: at(linkIP)} }, named("a"), 64, 100 * ms},
		"dials to one other host":    {func(int) wire.Check { return otherHost(0) }, nil, 64, 100 * ms},
		"dials to hosts by one name": {otherHost, named("a"), 16, time.Second},
		"detours by one name":        {func(i int) wire.Check { return wire.Check{Key: fmt.Sprint(i)} }, named("a"), 16, time.Second},
		"detours to a single member": {func(int) wire.Check { return wire.Check{Key: "hub~0000000000000002"} }, nil, 16, time.Second},
	} {
		simulate(t, name, func(t *testing.T) {
			f := newFixture(t, setup{})
			f.dialer.connect = succeed
			f.addMember("hub", linkIP2, peer{})
			serve := func(i int) error {
				_, err := f.ServeCheck(c.check(i), ip(linkIP), c.caller)
				return err
			}
			for i := range c.burst {
				must(t, serve(i))
			}
			time.Sleep(c.every - ms)
			wantRefusal(t, serve(c.burst), wire.RefusedTemporarily)
			time.Sleep(ms)
			must(t, serve(c.burst))
		})
	}
}

func TestOnlyDialsToOtherHostsNeedTheCallersName(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, setup{})
		f.dialer.connect = succeed
		for check, want := range map[wire.Check]error{{}: nil, {Addr: at(linkIP)}: nil, {Addr: at(linkIP2)}: errBroken, {Key: "key"}: errBroken} {
			_, err := f.ServeCheck(check, ip(linkIP), func() (string, error) { return "", errBroken })
			wantError(t, err, want)
		}
		f.wantEvents("dial back " + linkIP)
	})
}

func TestLeafRefusesChecksAndNotesTheCaller(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, setup{})
		f.enter(undialable)
		_, err := f.ServeCheck(wire.Check{Addr: at(linkIP)}, ip(linkIP), nil)
		wantRefusal(t, err, wire.RefusedPermanently)
		equal(t, "caller", <-f.sought, ip(linkIP))
	})
}

func TestDialThatShutdownCancelsHasNoOutcome(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, setup{})
		f.dialer.connect = hang
		time.AfterFunc(time.Second, f.node.Stop)
		_, err := f.ServeCheck(wire.Check{Addr: at(linkIP), Timeout: time.Minute}, ip(linkIP), nil)
		wantError(t, err, net.ErrClosed)
	})
}

func TestDetourIsSoughtEverySecondUntilTheTimeout(t *testing.T) {
	for name, c := range map[string]struct {
		worksAfter time.Duration
		isLeaf     bool
		want       byte
		pings      string
	}{
		"immediately": {0, false, wire.Connected, "0s"},
		"later":       {time.Second, false, wire.Connected, "0s 1s"},
		"never":       {time.Hour, false, wire.NoIndirectRoute, "0s 1s 2s"},
		"to a leaf":   {0, true, wire.NoAnswer, ""},
	} {
		simulate(t, name, func(t *testing.T) {
			f := newFixture(t, setup{})
			r := f.addMember("hub", linkIP, peer{})
			r.Leaf = c.isLeaf
			f.dialer.connect = func(context.Context) error {
				if time.Since(f.began) < c.worksAfter {
					return errBroken
				}
				return nil
			}
			outcome, err := f.ServeCheck(wire.Check{Key: r.Key, Timeout: 2500 * ms}, ip(linkIP), nil)
			must(t, err)
			equal(t, "outcome", outcome, c.want)
			f.wantTimes("ping hub", c.pings)
		})
	}
}

func TestChecksOfLeavesAreRateLimitedByName(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, setup{})
		f.dialer.connect = hang
		for range 20 {
			f.ServeLeafCheck(wire.Check{Addr: at(linkIP), Timeout: time.Second}, ip(linkIP), "a")
			f.ServeLeafCheck(wire.Check{Addr: at(linkIP2), Timeout: time.Second}, ip(linkIP2), "b")
		}
		equal(t, "dial-backs", len(f.find("dial back")), 2*16)
		f.wantTimes("dial back", "0s")
	})
}
