//go:build integration

package main

import (
	"fmt"
	"io"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/parleytest"
)

// terminal holds the program's input and output.
type terminal struct {
	keys *io.PipeWriter

	mu      sync.Mutex
	printed strings.Builder
}

func (s *terminal) Write(b []byte) (int, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.printed.Write(b)
}

func (s *terminal) enter(line string) {
	fmt.Fprintln(s.keys, line)
	time.Sleep(time.Second)
}

// want checks what was printed since the last call.
func (s *terminal) want(t *testing.T, lines ...string) {
	t.Helper()
	s.mu.Lock()
	defer s.mu.Unlock()
	if got, want := s.printed.String(), strings.Join(lines, "\n")+"\n"; got != want {
		t.Errorf("got:\n%swant:\n%s", got, want)
	}
	s.printed.Reset()
}

func start(t *testing.T, c *parleytest.Cluster, name string) *terminal {
	in, keys := io.Pipe()
	t.Cleanup(func() { _ = keys.Close() })
	s, cfg := &terminal{keys: keys}, c.Config(parley.Config{Name: name, IgnoreSignals: true})
	go func() { _ = run(cfg, in, s) }() // exits when its node stops
	time.Sleep(time.Second)
	return s
}

func TestFlags(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := parleytest.New(t)
		a, b := start(t, c, "a"), start(t, c, "b")
		b.want(t, `"beta" is "off"`)
		a.enter("dark on")
		a.enter("beta on")
		b.want(t, `"dark" is "on"`, `"beta" is "on"`)

		c.Kill("a")
		late := start(t, c, "late")
		late.want(t, `"beta" is "on"`, `"dark" is "on"`)

		c.Cut("late")
		c.Converge()
		b.enter("beta")
		late.enter("dark off")
		c.Heal()
		c.Converge()
		time.Sleep(5 * time.Second)
		b.want(t, `"beta" is ""`, `"dark" is "off"`)
		late.want(t, `"dark" is "off"`, `"beta" is ""`)
		start(t, c, "last").want(t, `"dark" is "off"`)
	})
}
