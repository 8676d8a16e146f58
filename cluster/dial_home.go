package cluster

import (
	"context"
	"net/netip"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/control"
	"github.com/parley-mesh/parley/cluster/internal/dial"
	"github.com/parley-mesh/parley/cluster/internal/homeconn"
	"github.com/parley-mesh/parley/cluster/internal/mlnet"
	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/cluster/internal/wire"
	"github.com/parley-mesh/parley/identity"
)

// DialHome implements leaf.Dialer.
func (d *dialer) DialHome(ctx context.Context, member *roster.Record, addr netip.AddrPort, connected func()) (*homeconn.Home, error) {
	var via mlnet.DialFunc
	if member != nil {
		via = d.directPath(member)
	}
	hc, welcome, err := d.sayHello(ctx, via, addr, connected)
	if err != nil {
		return nil, err
	}
	d.verifier.noteKey(welcome.KeyID)
	if home := d.roster.Current(hc.Name); home != nil && member != nil { // the dial may have found another address
		hc.Addr = d.Addr(home)
	}
	hc.Source = homeconn.Source{Local: dial.AddrOf(hc.LocalAddr()).Addr(), SeenAs: welcome.SeenAs.Addr()}
	return hc, nil
}

// WatchHome implements presence.Dialer.
func (d *dialer) WatchHome(ctx context.Context, home *roster.Record) (*homeconn.Home, error) {
	dialing, cancel := mlnet.WithRoundTripTimeout(ctx, d.clock.Scaled(homeconn.DialTime), mlnet.ExchangeTrips)
	defer cancel()
	connected := false
	hc, _, err := d.sayHello(dialing, d.anyPath(home), d.Addr(home), func() {
		connected = true
		mlnet.ExtendDeadline(dialing, d.clock.Stream)
	})
	if err == nil && hc.Name != home.Name {
		// Another home answers at that address.
		hc.Close()
		err = mlnet.ErrOtherInstance
	}
	if err != nil && connected && ctx.Err() == nil {
		// TCP connected but the hello failed, so the address may belong to another node.
		d.Suspect(home.Name, "")
	}
	return hc, err
}

// sayHello opens a control connection to a home, either as its leaf or as a watcher.
func (d *dialer) sayHello(ctx context.Context, via mlnet.DialFunc, addr netip.AddrPort, connected func()) (*homeconn.Home, wire.Welcome, error) {
	conn, stream, err := d.openControl(ctx, via, addr, connected)
	if err != nil {
		return nil, wire.Welcome{}, err
	}
	if peer, err := d.identity.Peer(stream.TLS); err == nil && d.conns.IsHome(peer.Name) {
		conn.Close()
		return nil, wire.Welcome{}, homeconn.ErrAlreadyHome
	}
	stop := context.AfterFunc(ctx, conn.Close)
	schedule := control.Schedule{Ticker: d.clock.AlignedTicker}
	if d.savesPower() {
		schedule.IdleInterval = homeconn.PowerSaveInterval
	}
	hello := wire.Hello{HeartbeatInterval: max(d.clock.Heartbeat, schedule.IdleInterval), Record: d.roster.Self().Raw, Level: wire.Level}
	var welcome wire.Welcome
	var home *identity.Peer
	body, err := d.greet(ctx, conn, addr, wire.FrameHello, hello.Append(nil), wire.FrameWelcome)
	if err == nil {
		welcome, err = wire.ParseWelcome(body)
	}
	if err == nil {
		home, err = d.verifier.checkHome(stream)
	}
	if err == nil && welcome.Level < wire.Level {
		err = tooOldSeedError{&wire.TooOldError{Name: home.Name}}
	}
	if !stop() && err == nil {
		// ctx expired just after the welcome, so the AfterFunc has closed the connection.
		err = context.Cause(ctx)
	}
	if err != nil {
		conn.Close()
		return nil, welcome, err
	}
	conn.SetSchedule(schedule)
	d.verifier.guardControl(conn, stream, func() error {
		_, err := d.verifier.checkHome(stream)
		return err
	})
	if stream.Spliced { // the home sees the address of a relay or proxy, not this node's
		welcome.SeenAs = netip.AddrPort{}
	}
	welcomed := time.Now()
	now := func() time.Time { return welcome.Time.Add(time.Since(welcomed)) } // monotonic, so changes to this host's clock have no effect
	return &homeconn.Home{Conn: conn, Name: home.Name, Addr: addr, Now: now}, welcome, nil
}
