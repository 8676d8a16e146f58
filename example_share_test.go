package parley_test

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"log"
	"log/slog"
	"sync"

	"github.com/parley-mesh/parley"
)

// joinedPair returns two nodes, of which the second has joined the first.
func joinedPair() (first, second *parley.Node) {
	start := func(name string, seeds ...string) *parley.Node {
		node, err := parley.Start(parley.Config{Name: name, Bind: "127.0.0.1:0", Seeds: seeds, Logger: slog.New(slog.DiscardHandler)})
		if err == nil {
			err = node.Join(context.Background())
		}
		if err != nil {
			log.Fatal(err)
		}
		return node
	}
	first = start("first")
	return first, start("second", first.Addr())
}

func ExampleShareMap() {
	first, second := joinedPair()
	defer first.Close()
	defer second.Close()

	limits, err := parley.ShareMap[int](first, "limits")
	if err != nil {
		log.Fatal(err)
	}
	if err := limits.Set("uploads", 20); err != nil {
		log.Fatal(err)
	}

	copied, err := parley.ShareMap[int](second, "limits")
	if err != nil {
		log.Fatal(err)
	}
	for change := range copied.Watch(context.Background()) {
		fmt.Println(change.Key, change.Value)
		break
	}
	// Output: uploads 20
}

// highScore is a state whose merge is the maximum, so neither order nor repetition matters.
type highScore struct {
	mu   sync.Mutex
	best uint64
}

func (h *highScore) Snapshot() []byte {
	h.mu.Lock()
	defer h.mu.Unlock()
	return binary.BigEndian.AppendUint64(nil, h.best)
}

func (h *highScore) Merge(b []byte) error {
	if len(b) != 8 {
		return errors.New("a score has 8 bytes")
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	h.best = max(h.best, binary.BigEndian.Uint64(b))
	return nil
}

func ExampleNode_Share() {
	cfg := parley.Config{Name: "first", Bind: "127.0.0.1:0", Logger: slog.New(slog.DiscardHandler)}
	first, err := parley.Start(cfg)
	if err != nil {
		log.Fatal(err)
	}
	defer first.Close()
	shared, err := first.Share("score", new(highScore))
	if err != nil {
		log.Fatal(err)
	}
	ctx := context.Background()
	if err := errors.Join(first.Join(ctx), shared.Send(binary.BigEndian.AppendUint64(nil, 42))); err != nil {
		log.Fatal(err)
	}

	cfg.Name, cfg.Seeds = "second", []string{first.Addr()}
	second, err := parley.Start(cfg)
	if err != nil {
		log.Fatal(err)
	}
	defer second.Close()
	var score highScore
	if shared, err = second.Share("score", &score); err != nil {
		log.Fatal(err)
	}
	if err := errors.Join(second.Join(ctx), shared.Synced(ctx)); err != nil {
		log.Fatal(err)
	}
	fmt.Println(binary.BigEndian.Uint64(score.Snapshot()))
	// Output: 42
}
