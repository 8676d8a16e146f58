package sp

import (
	"cmp"
	"context"
	"fmt"

	"go.nanomsg.org/mangos/v3"

	"github.com/parley-mesh/parley/codec"
)

// namesDialer is a mangos dialer of a name. The program's dialer starts the following and gets the
// first pipe. followedName makes the others, because a dialer holds one pipe at a time.
type namesDialer struct {
	options
	url        string
	node, name string

	asked     bool // Dial was called before
	following *followedName

	// Of a dialer that a followedName made.
	root *namesDialer
	born *namedPipe // its first pipe, until Dial
}

// Dial is called by mangos' core. Every call after the first runs in the background and may wait.
func (d *namesDialer) Dial() (mangos.TranPipe, error) {
	p, err := d.born, error(nil)
	if d.born = nil; d.following == nil {
		p, err = d.begin()
	}
	if err == mangos.ErrClosed { // unwrapped, it stops the core's redialing
		return nil, err
	} else if err != nil {
		return nil, callError("dial", d.url, err)
	}
	if p == nil {
		select {
		case p = <-d.following.idle:
		case <-d.following.ctx.Done():
		}
	}
	if d.following.ctx.Err() != nil {
		return nil, mangos.ErrClosed
	}
	return p, nil
}

// begin starts following. The first attempt returns the first pipe, and fails if no provider is reached.
func (d *namesDialer) begin() (p *namedPipe, err error) {
	first := !d.asked
	d.asked = true
	dir, _, err := d.useDirectory("")
	if err != nil {
		return nil, err
	}
	if _, err := d.settings(); err != nil {
		return nil, err
	}
	info := d.sock.Info()
	service, err := ServiceName(d.name, info.PeerName)
	if err != nil {
		return nil, err
	}
	f := newFollowedName(d, dir, service, first)
	if self := f.joined(); first && len(selectProviders(providersNow(dir, service), d.node, self)) == 0 {
		f.cancel()
		if self != "" && d.node == "" {
			return nil, fmt.Errorf("this socket has joined %s, but no node there sorts after %s, and nodes that sort earlier connect to it; dial with OptionDialAsynch", d.name, self)
		}
		return nil, noProviders(dir, d.name, info.PeerName, d.node)
	}
	watch, err := onSocketClose(d.sock, func() { f.cancel(); f.wg.Wait() })
	if err != nil {
		f.cancel()
		return nil, err
	}
	if f.wg.Go(f.run); first {
		if p, err = f.awaitFirst(); err != nil {
			_ = watch.Close()
			return nil, err
		}
	}
	d.following = f
	return p, nil
}

// providersNow returns the present providers of service.
func providersNow(dir Directory, service string) map[string]codec.Endpoint {
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	for set := range dir.Providers(ctx, service) {
		return set
	}
	return nil
}

func (d *namesDialer) SetOption(name string, value any) error {
	if name == optFollowed {
		value.(func(*namesDialer))(d)
		return nil
	}
	return d.options.SetOption(name, value)
}

func (d *namesDialer) GetOption(name string) (any, error) {
	return cmp.Or(d.root, d).options.GetOption(name)
}
