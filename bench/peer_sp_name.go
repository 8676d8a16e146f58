package main

import (
	"context"
	"fmt"
	"log/slog"
	"strings"
	"time"

	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/sp"
)

// spName is package sp by name: each process that answers is a node of a real cluster and
// offers the name, and the one that asks is a node that follows it. The cluster has the
// timings for loopback, with which a node may change what it offers five times a second.
type spName struct {
	balance sp.Balance
	moves   bool // those who offer the name do so at another address again and again
}

const benchName = "bench"

// movesEvery is how often the name changes when its providers move.
const movesEvery = 100 * time.Millisecond

func (spName) start(name, seeds string) (*cluster.Node, error) {
	n, err := cluster.Start(cluster.Config{Name: name, Bind: "127.0.0.1:0", Profile: cluster.Local, Logger: slog.New(slog.DiscardHandler)})
	if err != nil || seeds == "" {
		return n, err
	}
	_, err = n.Join(context.Background(), strings.Split(seeds, ",")...)
	return n, err
}

func (p spName) receive(t task, _ *sink) (string, error) {
	n, err := p.start(fmt.Sprintf("provider-%d", strings.Count(t.receiver, ":")), t.receiver)
	if err != nil {
		return "", err
	}
	rep, err := sp.NewReplier(func(_ context.Context, in sp.Inbound) []byte { return in.Body }, sp.Config{})
	if err != nil {
		return "", err
	}
	first, err := rep.Offer(n, benchName)
	if err != nil || !p.moves {
		return n.Addr(), err
	}
	second, err := rep.Listen("tcp://127.0.0.1:0")
	if err != nil {
		return "", err
	}
	service, err := sp.ServiceName(benchName, "rep")
	if err != nil {
		return "", err
	}
	go func() {
		for range time.Tick(time.Duration(t.nodes) * movesEvery) {
			first, second = second, first
			if err := n.Advertise(service, first); err != nil {
				say("error %v", err)
			}
		}
	}()
	return n.Addr(), nil
}

func (p spName) connect(t task) (sender, error) {
	n, err := p.start("sender", t.receiver)
	if err != nil {
		return nil, err
	}
	req, err := sp.FollowRequester(n, benchName, sp.Config{Balance: p.balance})
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(context.Background(), patience/2)
	defer cancel()
	return spNameSender{spRoleRequester{req}}, req.WaitConnected(ctx, t.nodes)
}

type spNameSender struct{ spRoleRequester }
