package reach

import (
	"cmp"
	"context"
	"math/rand/v2"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/cluster/internal/seeds"
	"github.com/parley-mesh/parley/internal/net/underlay"
)

// scope classifies the network distance to another node. A successful dial from one scope proves nothing about wider
// scopes.
type scope uint8

const (
	scopeHost        scope = iota
	scopeLink              // in one of this host's networks
	scopePrivate           // behind a router, at a private address
	scopeOtherFamily       // in the other IP family, and so unable to dial the local address
	scopePublic
)

func (re *Monitor) scopeOf(ip, local netip.Addr) scope {
	switch {
	case ip == local:
		return scopeHost
	case !ip.IsGlobalUnicast() || underlay.IsOnLink(re.port.Network, ip):
		return scopeLink
	case ip.Is4() != local.Is4():
		return scopeOtherFamily
	case seeds.IsPublic(ip):
		return scopePublic
	}
	return scopePrivate
}

// prober is a live member on another host that can test whether this node accepts connections, by dialing it back.
type prober struct {
	*roster.Record
	scope scope
}

func (re *Monitor) probers() (all []prober) {
	local := re.addresses().local
	for _, r := range re.Roster.Gossipers() {
		if !r.Alive() || r.Name == re.Name {
			continue
		}
		if s := re.scopeOf(re.Dialer.Addr(r).Addr(), local); s > scopeHost {
			all = append(all, prober{r, s})
		}
	}
	rand.Shuffle(len(all), func(i, j int) { all[i], all[j] = all[j], all[i] })
	return all
}

func farthest(all []prober) []prober {
	var widest scope
	for _, w := range all {
		widest = max(widest, w.scope)
	}
	return slices.DeleteFunc(slices.Clone(all), func(w prober) bool { return w.scope < widest })
}

type proberReport struct {
	*Result // result for the local address

	at     netip.AddrPort // the prober's address
	scope  scope
	mapped mapping // another address at which the prober reached this node
}

func (*proberReport) Close() error { return nil }

func (report *proberReport) reached() bool { return report.Cause == nil || report.mapped.ip.IsValid() }

// proves returns the scope from which the report shows this node to be reachable. Reaching a private address proves at
// most scopePrivate, even if the prober has a public address.
func (report *proberReport) proves() scope {
	if report.mapped.ip.IsValid() || seeds.IsPublic(report.Addr.Addr()) {
		return report.scope
	}
	return min(report.scope, scopePrivate)
}

// ask requests a dial-back check from the member r.
func (re *Monitor) ask(ctx context.Context, r *roster.Record) (*proberReport, error) {
	report, err := re.examine(ctx, re.Dialer.AwaitAddr(ctx, r))
	if err == nil && report.Member == re.Name { // a load balancer or a duplicate private address led back to this node
		return nil, seeds.ErrSelf
	}
	return report, err
}

// examine asks the node at addr to dial this node's addresses. It repeats the check if the local address changes in
// the meantime.
func (re *Monitor) examine(ctx context.Context, addr netip.AddrPort) (*proberReport, error) {
	for {
		own := re.addresses()
		report, err := re.examineAddresses(ctx, addr, own)
		if own.local == re.addresses().local || ctx.Err() != nil {
			return report, err
		}
	}
}

func (re *Monitor) dialBackTimeout() time.Duration {
	if re.NoLeaf != nil {
		return longDialBack
	}
	return quickDialBack
}

func (re *Monitor) examineAddresses(ctx context.Context, addr netip.AddrPort, own addresses) (*proberReport, error) {
	report := &proberReport{at: addr, scope: re.scopeOf(addr.Addr(), own.local)}
	local := re.withPort(own.local)
	timeout := re.dialBackTimeout()
	var err error
	if own.mapped.ip.IsValid() && own.mapped.scope == report.scope {
		// The prober is in the mapped address's scope, so try that address first.
		report.Result, err = re.checkDialBack(ctx, addr, re.withPort(own.mapped.ip), timeout)
		if err != nil {
			return nil, err
		}
		if report.Cause == nil {
			report.Addr = local
			report.Cause = errNotTried
			report.mapped = own.mapped
			return report, nil
		}
	}

	if re.mayMap() && report.scope >= scopeOtherFamily && !seeds.IsPublic(own.local) {
		report.Result, report.mapped, err = re.checkAndSearch(ctx, addr, local, timeout)
		return report, cmp.Or(err, context.Cause(ctx))
	}
	report.Result, err = re.checkDialBack(ctx, addr, local, timeout)
	if err == nil && report.Cause != nil && re.mayMap() {
		// The local address failed, but a router may forward the address that the prober sees.
		report.mapped = re.searchMapping(ctx, addr, report.SeenAs)
	}
	return report, cmp.Or(err, context.Cause(ctx))
}

// checkAndSearch runs checkDialBack and searchMapping concurrently, because a dial to a private address from the
// internet usually runs into its timeout. An unreachable node thus waits for one timeout instead of two, and a node
// with a working mapping returns as soon as it is found.
func (re *Monitor) checkAndSearch(ctx context.Context, addr, local netip.AddrPort, timeout time.Duration) (*Result, mapping, error) {
	checking, stop := context.WithCancel(ctx)
	defer stop()
	var m mapping
	var search sync.WaitGroup
	search.Go(func() {
		m = re.searchMapping(ctx, addr, netip.Addr{})
		if m.ip.IsValid() {
			stop()
		}
	})
	result, err := re.checkDialBack(checking, addr, local, timeout)
	search.Wait()
	if err != nil && m.ip.IsValid() {
		return &Result{Addr: local, SeenAs: m.ip, Cause: errNotTried}, m, nil
	}
	return result, m, err
}
