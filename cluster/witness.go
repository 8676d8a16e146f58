package cluster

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
	"github.com/parley-mesh/parley/cluster/internal/wire"
	"github.com/parley-mesh/parley/internal/underlay"
)

// scope says how far away another node is. Its dial proves nothing about nodes of a wider scope.
type scope uint8

const (
	scopeHost        scope = iota
	scopeLink              // in one of this host's networks
	scopePrivate           // behind a router, at a private address
	scopeOtherFamily       // cannot dial the local address at all
	scopePublic
)

// scopeOf returns the scope of ip for a node whose address is local.
func (re *reachability) scopeOf(ip, local netip.Addr) scope {
	switch {
	case ip == local:
		return scopeHost
	case !ip.IsGlobalUnicast() || underlay.IsOnLink(re.node.transport.Network, ip):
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

// probers returns all in random order.
func (re *reachability) probers() (all []prober) {
	n := re.node
	local := re.addresses().local
	for _, r := range n.live() {
		if r.Leaf || r.Name == n.name || !wire.HasOnePort(r.Instance) {
			continue
		}
		if s := re.scopeOf(n.dialer.Addr(r).Addr(), local); s > scopeHost {
			all = append(all, prober{r, s})
		}
	}
	rand.Shuffle(len(all), func(i, j int) { all[i], all[j] = all[j], all[i] })
	return all
}

// farthest returns the probers of the widest scope.
func farthest(all []prober) []prober {
	var widest scope
	for _, w := range all {
		widest = max(widest, w.scope)
	}
	return slices.DeleteFunc(slices.Clone(all), func(w prober) bool { return w.scope < widest })
}

// proberReport is what one prober has found.
type proberReport struct {
	*checkResult // about the local address

	at     netip.AddrPort // where the prober was asked
	scope  scope          // of the prober
	mapped mapping        // another address at which it has reached this node
}

func (report *proberReport) reached() bool { return report.Cause == nil || report.mapped.ip.IsValid() }

// proves returns the scope from which this node is reached. A prober that reaches a private address is in the same
// private network, wherever it was asked.
func (report *proberReport) proves() scope {
	if report.mapped.ip.IsValid() || seeds.IsPublic(report.Addr.Addr()) {
		return report.scope
	}
	return min(report.scope, scopePrivate)
}

// ask is examine for a listed member.
func (re *reachability) ask(ctx context.Context, r *roster.Record) (*proberReport, error) {
	report, err := re.examine(ctx, re.node.dialer.AwaitAddr(ctx, r))
	if err == nil && report.Member == re.node.name { // a load balancer, or the same private address at two sites
		return nil, ErrSelf
	}
	return report, err
}

// examine has the node at addr dial this one, at the addresses that this node has when the result comes.
func (re *reachability) examine(ctx context.Context, addr netip.AddrPort) (*proberReport, error) {
	for {
		own := re.addresses()
		report, err := re.examineAddresses(ctx, addr, own)
		// After a move during the check, the result is about the old address.
		if own.local == re.addresses().local || ctx.Err() != nil {
			return report, err
		}
	}
}

func (re *reachability) examineAddresses(ctx context.Context, addr netip.AddrPort, own addresses) (*proberReport, error) {
	report := &proberReport{at: addr, scope: re.scopeOf(addr.Addr(), own.local)}
	local := re.withPort(own.local)
	patience := quickDialBack
	if re.whyNoLeaf() != nil {
		patience = patientDialBack
	}
	var err error
	if own.mapped.ip.IsValid() && own.mapped.scope == report.scope {
		// The prober can judge the mapped address, so that is tried first.
		report.checkResult, err = re.checkDialBack(ctx, addr, re.withPort(own.mapped.ip), patience)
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
		report.checkResult, report.mapped, err = re.checkBesideSearch(ctx, addr, local, patience)
		return report, cmp.Or(err, context.Cause(ctx))
	}
	report.checkResult, err = re.checkDialBack(ctx, addr, local, patience)
	if err == nil && report.Cause != nil && re.mayMap() {
		// The local address has failed, but a router may forward the one that the prober sees.
		report.mapped = re.searchMapping(ctx, addr, report.SeenAs)
	}
	return report, cmp.Or(err, context.Cause(ctx))
}

// checkBesideSearch runs checkDialBack and searchMapping at once, since the internet answers a dial to a private
// address with silence. So a laptop waits only once, and a cloud machine not at all.
func (re *reachability) checkBesideSearch(ctx context.Context, addr, local netip.AddrPort, patience time.Duration) (*checkResult, mapping, error) {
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
	result, err := re.checkDialBack(checking, addr, local, patience)
	search.Wait()
	if err != nil && m.ip.IsValid() {
		return &checkResult{DialBackError: DialBackError{Addr: local, SeenAs: m.ip, Cause: errNotTried}}, m, nil
	}
	return result, m, err
}

// detourTime is how long a prober looks for a way through other members.
const detourTime = 4 * time.Second

// askForDetour returns wire.Connected if a prober reaches this node by any way of its dialer, and wire.NoDetour if it
// finds none. One of an earlier release says neither.
func (re *reachability) askForDetour(ctx context.Context, addr netip.AddrPort) (outcome byte) {
	v, err := re.sendCheck(ctx, addr, wire.Check{Key: re.node.key, Patience: detourTime})
	if err != nil {
		return wire.NoAnswer
	}
	return v.outcome
}
