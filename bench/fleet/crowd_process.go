package main

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"encoding/pem"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/bench/internal/rig"
	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/identity"
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/preset"
	"github.com/parley-mesh/parley/pubsub"
	"github.com/parley-mesh/parley/unicast"
)

// crowdCommand is the first argument of a process that runs lightweight leaves. The others are the prefix of their
// names, their block of addresses, and the directory for their identities.
const crowdCommand = "crowd"

// crowdOrder is a request to such a process, which answers each with its crowdStatus. All fields are optional.
type crowdOrder struct {
	Start, Parallel int
	Invitation      string
	Watch           string
	PublishOver     time.Duration
}

// crowdProcess runs lightweight leaves, which are nodes of the library. Its goroutines run until the process is killed.
type crowdProcess struct {
	prefix  string
	block   netip.Prefix
	dir     string
	watched atomic.Pointer[x509.Certificate]

	mu     sync.Mutex
	leaves []*parley.Node
	status crowdStatus
}

func runCrowd(args []string) {
	p := &crowdProcess{prefix: args[0], block: netip.MustParsePrefix(args[1]), dir: args[2]}
	rig.Check(os.Setenv("TMPDIR", filepath.Join(p.dir, "absent"))) // so that no leaf opens a temporary inbox
	orders, answers := json.NewDecoder(os.Stdin), json.NewEncoder(os.Stdout)
	for {
		var line [1]crowdOrder
		if orders.Decode(&line) != nil {
			return
		}
		switch order := line[0]; {
		case order.Start > 0:
			go p.startAll(order)
		case order.Watch != "":
			block, _ := pem.Decode(rig.Must(os.ReadFile(order.Watch)))
			p.watched.Store(rig.Must(x509.ParseCertificate(block.Bytes)))
		case order.PublishOver > 0:
			go p.publishAll(order.PublishOver)
		}
		p.mu.Lock()
		status := p.status
		p.mu.Unlock()
		rig.Check(answers.Encode(status))
	}
}

// count increments a field of p.status, and records err unless it is nil.
func (p *crowdProcess) count(field *int, err error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	*field++
	if err != nil {
		p.status.LastError = err.Error()
	}
}

func (p *crowdProcess) startAll(order crowdOrder) {
	slots := make(chan struct{}, order.Parallel)
	addr, turns := p.block.Addr(), dialTurns()
	for i := range order.Start {
		addr = addr.Next()
		name, network := fmt.Sprint(p.prefix, i), &leafNetwork{addr: addr, turns: turns}
		slots <- struct{}{}
		awaitSpareCPU()
		go func() {
			leaf := p.startWithRetries(name, network, order.Invitation)
			<-slots
			p.mu.Lock()
			p.leaves = append(p.leaves, leaf)
			p.status.Joined++
			p.mu.Unlock()
			p.watchIdentity(leaf.Cluster.Identity())
		}()
	}
}

// awaitSpareCPU waits until the run queue is short, so that new leaves do not delay the heartbeats of the others.
func awaitSpareCPU() {
	const maxDelay = 10 * time.Millisecond
	for {
		begun := time.Now()
		runtime.Gosched()
		delay := time.Since(begun)
		if delay < maxDelay {
			return
		}
		time.Sleep(min(delay, time.Second))
	}
}

// startWithRetries restarts a leaf that fails to start, as a service manager would.
func (p *crowdProcess) startWithRetries(name string, network *leafNetwork, invitation string) *parley.Node {
	for {
		leaf, err := p.start(name, network, invitation)
		if err == nil {
			return leaf
		}
		p.count(&p.status.FailedStarts, err)
		time.Sleep(time.Second)
	}
}

func (p *crowdProcess) start(name string, network *leafNetwork, invitation string) (*parley.Node, error) {
	cfg := parley.Config{
		Name:          name,
		Bind:          network.addr.String(),
		Invitation:    invitation,
		Identity:      filepath.Join(p.dir, name),
		Handler:       unicast.HandlerFunc(p.handle),
		IgnoreSignals: true,
		Logger:        slog.New(slog.DiscardHandler),
	}
	preset.Agent(&cfg)
	cfg.Cluster.Leaf = cluster.LeafAlways
	cfg.Cluster.SavePower = true
	cfg.Cluster.Profile = cluster.WAN // its heartbeats are the same, and it tolerates the delays of a shared CPU
	friend.Of(&cfg.Cluster).Network = network
	friend.Of(&cfg.Cluster).SharesProcess = true
	leaf, err := parley.Start(cfg)
	if err != nil {
		return nil, err
	}
	if err := joinAndSubscribe(leaf); err != nil {
		_ = leaf.Close()
		return nil, err
	}
	return leaf, nil
}

func joinAndSubscribe(leaf *parley.Node) error {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	if _, err := cluster.ShareMap[json.RawMessage](leaf.Cluster, mapName); err != nil {
		return err
	}
	if err := leaf.Join(ctx); err != nil {
		return err
	}
	if !until(time.Minute, func() bool { return len(leaf.Cluster.Reach().Homes) > 0 }) {
		return fmt.Errorf("%s has found no home", leaf.Name())
	}
	_, err := leaf.Topics.Subscribe("config."+leaf.Name(), func(context.Context, pubsub.Message) error { return nil })
	return err
}

func (p *crowdProcess) handle(_ context.Context, m unicast.Message) ([]byte, error) {
	p.count(&p.status.Handled, nil)
	return m.Body, nil
}

// watchIdentity counts the changes of a leaf's identity, and the first one after which it rejects the watched certificate.
func (p *crowdProcess) watchIdentity(id *identity.Identity) {
	isRejecting := false
	for changed := id.Changed(); ; {
		<-changed
		changed = id.Changed()
		p.count(&p.status.IdentityChanges, nil)
		if cert := p.watched.Load(); cert != nil && !isRejecting {
			_, err := id.Peer(&tls.ConnectionState{HandshakeComplete: true, PeerCertificates: []*x509.Certificate{cert}})
			if errors.Is(err, identity.ErrRevoked) {
				isRejecting = true
				p.count(&p.status.Rejecting, nil)
			}
		}
	}
}

func (p *crowdProcess) publishAll(spread time.Duration) {
	p.mu.Lock()
	leaves := slices.Clone(p.leaves)
	p.mu.Unlock()
	for i, leaf := range leaves {
		time.AfterFunc(spread*time.Duration(i)/time.Duration(len(leaves)), func() { p.publish(leaf) })
	}
}

// publish repeats a reading only while its receipt shows no subscriber at all. The collector waits just 10 s for
// confirmations, and a process that is starved for longer has not yet read its homes' news of the subscription.
func (p *crowdProcess) publish(leaf *parley.Node) {
	ctx, cancel := context.WithTimeout(context.Background(), collectLimit)
	defer cancel()
	for ctx.Err() == nil {
		receipt, err := leaf.Topics.Publish(ctx, "fleet."+leaf.Name(), reading)
		if err != nil {
			p.count(&p.status.FailedPublishes, err)
			return
		}
		if receipt.Nodes+len(receipt.Lacking)+len(receipt.Down) > 0 {
			return
		}
		p.count(&p.status.EarlyPublishes, nil)
		time.Sleep(time.Second)
	}
}
