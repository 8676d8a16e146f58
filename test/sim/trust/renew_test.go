//go:build integration

package trust

import (
	"fmt"
	"testing"
	"time"

	"github.com/parley-mesh/parley/internal/auth/charter"
	"github.com/parley-mesh/parley/internal/auth/pki"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
)

// Three years of gossip are too many packets even for a simulation. So one test keeps its nodes running and scales the
// 30-day certificates down to two minutes, and the other uses real lifetimes and nodes that are mostly off.

func TestThreeYearsOfRenewals(t *testing.T) {
	testwait.LongOnly(t)
	simulate(t, func(t *testing.T, w *world) {
		const month = 2 * time.Minute
		w.editor.SetLifetime(month)
		hosts := w.createCluster("a", "b")
		invitation := w.invite("n*", hosts[0])
		laptop := w.invited(w.invite("laptop", hosts[0])).behindNAT().on()
		defer w.keepSending(time.Second, append(hosts, w.invited(invitation).on(), w.invited(invitation).behindNAT().on())...)()
		rnd := testwait.Rand("sleeps")
		for end := time.Now().Add(testwait.Size(2*month, 37*month)); time.Now().Before(end); {
			wake := w.cut(laptop)
			time.Sleep(month/2 + time.Duration(rnd.Int64N(int64(2*month))))
			wake()
			w.sendInRing(laptop, hosts[1])
		}
	})
}

func TestThreeYearsWithRealLifetimes(t *testing.T) {
	testwait.LongOnly(t)
	simulate(t, func(t *testing.T, w *world) {
		all := w.createCluster("a", "b")
		all = append(all, w.invited(w.invite("plain", all[0])).on())
		all = append(all, w.invited(w.invite("laptop-*", all[2])).behindNAT().on())
		rnd := testwait.Rand("pauses")
		pause := 365 * day
		for end := time.Now().Add(3 * 365 * day); time.Now().Before(end); {
			w.sendInRing(all...)
			for _, m := range all {
				w.within(time.Minute, m.Name()+" has renewed", func() bool { return time.Until(m.expiry()) > 26*day })
			}
			for _, m := range all {
				m.off()
			}
			time.Sleep(pause)
			pause = time.Duration(rnd.Int64N(int64(testwait.Size(200*day, 45*day))))
			for _, i := range rnd.Perm(len(all)) {
				all[i].on()
			}
		}
		w.sendInRing(all...)
	})
}

// The charter never changes after its first version, so only the register proves the second issuer's key.
func TestIssuerThatRenewsItselfStaysKnown(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		hosts := w.createCluster("a", "b", "c")
		for range 2 {
			for _, m := range hosts {
				m.off()
			}
			time.Sleep(40 * day)
			w.sendInRing(hosts[1].on(), hosts[2].on())
		}
		w.sendInRing(hosts[0].on(), hosts[1])
	})
}

func TestClusterRecoversFromLossOfAllIssuers(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		issuer := w.createCluster("issuer")[0]
		a, b := w.invited(w.invite("a", issuer)).on(), w.invited(w.invite("b", issuer)).on()
		w.settle(a, b)
		restartAfter := func(pause time.Duration) {
			for _, m := range w.machines {
				m.off()
			}
			time.Sleep(pause)
			a.on()
			b.on()
			time.Sleep(10 * time.Second)
		}
		restartAfter(4 * day)
		if a.status().Overdue {
			t.Error("renewal is reported as overdue after only 4 days")
		}
		restartAfter(2 * day)
		w.sendInRing(a, b)
		if s := a.status(); !s.Overdue {
			t.Errorf("got %+v, want Overdue", s)
		}
		failsWith(t, a.status().RenewalErr, "parley ca issuer")

		restartAfter(30 * day) // the error's advice works even when all certificates have expired
		w.editCharter(w.editor, a, func() error { return w.editor.SetIssuer("b", true) })
		w.sendInRing(a, b)
		if s := a.status(); s.Overdue || s.RenewalErr != nil {
			t.Errorf("got %+v, want a successful renewal", s)
		}
	})
}

// Every node learns of each renewal, so 1,000 identities cost a node the traffic of one renewal times their renewal
// rate.
func TestTrafficOfRenewals(t *testing.T) {
	testwait.LongOnly(t)
	const window = time.Minute
	const nodes = 40
	measure := func(lifetime time.Duration) (bytes, renewals float64) {
		simulate(t, func(t *testing.T, w *world) {
			if lifetime > 0 {
				w.editor.SetLifetime(lifetime)
				w.createCluster("a", "b", "c")
			}
			for len(w.machines) < nodes {
				if name := fmt.Sprint("n", len(w.machines)); lifetime > 0 {
					w.invited(w.invite(name, w.machines[0])).on()
				} else {
					w.withFiles(name, pki.Leaf{}, w.machines[:min(1, len(w.machines))]...).on()
				}
			}
			w.settle(w.machines...)
			time.Sleep(window)
			before := w.net.Counts().Bytes
			ends := make(map[string]bool)
			for range window / time.Second {
				for _, m := range w.machines {
					ends[fmt.Sprint(m.Name(), m.expiry())] = true
				}
				time.Sleep(time.Second)
			}
			bytes, renewals = float64(w.net.Counts().Bytes-before), float64(len(ends)-nodes)
		})
		return bytes, renewals
	}
	byFiles, _ := measure(0)
	idle, _ := measure(charter.Lifetime)
	busy, renewals := measure(10 * window)
	if renewals < nodes/2 {
		t.Fatalf("got only %v renewals, too few to measure", renewals)
	}
	each := (busy - idle) / renewals / nodes
	ofThousand := 1000 * each / (charter.Lifetime / 20).Seconds() // at the shortest interval
	t.Logf("bytes of a node: %.0f a second with files, %.0f with a charter, %.0f for a renewal, %.0f a second for those of 1,000 identities",
		byFiles/window.Seconds()/nodes, idle/window.Seconds()/nodes, each, ofThousand)
	if idle > 1.1*byFiles {
		t.Error("a charter adds more than a tenth to the idle traffic")
	}
	if ofThousand > 60 {
		t.Error("the renewals of 1,000 identities cost a node more than 60 bytes a second")
	}
}
