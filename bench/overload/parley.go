package main

import (
	"context"
	"errors"
	"log/slog"
	"path/filepath"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/bench/internal/rig"
)

func startNode(at setup, name string, h parley.Handler, seeds ...string) *parley.Node {
	node := rig.Must(parley.Start(parley.Config{
		Identity: filepath.Join(at.dir, name), Bind: at.anyPort(), Seeds: seeds, Handler: h, Logger: slog.New(slog.DiscardHandler),
	}))
	if h != nil {
		rig.Check(node.Enter(group))
	}
	ctx, cancel := context.WithTimeout(context.Background(), startTimeout)
	defer cancel()
	rig.Check(node.Join(ctx))
	return node
}

func serveParley(at setup) (seed string) {
	var seeds []string
	for i := range at.replicas {
		handle := at.newHandler(i)
		var h parley.Handler = parley.HandlerFunc(func(ctx context.Context, _ parley.Message) ([]byte, error) { return handle(ctx) })
		if at.workers > 0 {
			h = parley.Limit(at.workers, h)
		}
		seeds = append(seeds, startNode(at, replicaName(i), h, seeds...).Addr())
	}
	return seeds[0]
}

func connectParley(at setup, name, seed string) (callFunc, func()) {
	node := startNode(at, name, nil, seed)
	rig.Await("the group", func() bool { return len(node.Group(group).Members()) == at.replicas })
	to := "@" + group
	if at.byName {
		to = replicaName(0)
	}
	call := func(ctx context.Context, body []byte) ([]byte, error) {
		return node.Mail.Request(ctx, to, topic, body)
	}
	return call, func() { rig.Check(node.Close()) }
}

func isNotDelivered(err error) bool {
	failure, ok := errors.AsType[*parley.Error](err)
	return ok && failure.Outcome == parley.NotDelivered
}
