package main

import (
	"context"
	"errors"
	"log/slog"
	"path/filepath"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/bench/internal/rig"
)

func startNode(dir, name string, h parley.Handler, seeds ...string) *parley.Node {
	node := rig.Must(parley.Start(parley.Config{
		Identity: filepath.Join(dir, name), Bind: anyPort, Seeds: seeds, Handler: h, Logger: slog.New(slog.DiscardHandler),
	}))
	if h != nil {
		rig.Check(node.Enter(group))
	}
	ctx, cancel := context.WithTimeout(context.Background(), startTimeout)
	defer cancel()
	rig.Check(node.Join(ctx))
	return node
}

func serveParley(dir string) (seed string) {
	var seeds []string
	for i := range replicas {
		h := parley.HandlerFunc(func(ctx context.Context, _ parley.Message) ([]byte, error) { return work(ctx, i) })
		seeds = append(seeds, startNode(dir, replicaName(i), parley.Limit(workers, h), seeds...).Addr())
	}
	return seeds[0]
}

func connectParley(dir, seed string) (callFunc, func()) {
	node := startNode(dir, callerName, nil, seed)
	rig.Await("the group", func() bool { return len(node.Group(group).Members()) == replicas })
	call := func(ctx context.Context, body []byte) ([]byte, error) {
		return node.Mail.Request(ctx, "@"+group, topic, body)
	}
	return call, func() { rig.Check(node.Close()) }
}

func isNotDelivered(err error) bool {
	failure, ok := errors.AsType[*parley.Error](err)
	return ok && failure.Outcome == parley.NotDelivered
}
