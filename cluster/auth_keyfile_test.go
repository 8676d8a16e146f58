package cluster

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/parley-mesh/parley/internal/auth/pki"
)

func TestReadOnlyKeyFileDoesNotBlockRotation(t *testing.T) {
	key := func(b byte) []byte { return bytes.Repeat([]byte{b}, 32) }
	rotated := time.Unix(1000, 0)
	for name, c := range map[string]struct {
		hasData bool
		file    byte // the key that the file has at the restart
		since   time.Time
		want    byte
	}{
		"data directory": {true, 1, time.Time{}, 2},
		"memory":         {false, 1, time.Time{}, 1},
		"earlier file":   {true, 3, rotated.Add(-time.Second), 2},
		"later file":     {true, 3, rotated.Add(time.Second), 3},
		"made by hand":   {true, 3, time.Time{}, 3},
	} {
		t.Run(name, func(t *testing.T) {
			simulated(t, func(t *testing.T) {
				w, data := newPKI(t), ""
				if c.hasData {
					data = t.TempDir()
				}
				run := func(secret []byte, since time.Time) *Node {
					path := filepath.Join(t.TempDir(), pki.FileGossipKeys)
					ring, err := NewKeyring(secret)
					must(t, err)
					must(t, os.WriteFile(path, encodeKeyring(ring.all(), since.UTC()), 0o600))
					security := w.security(t, "a", pki.Leaf{})
					security.Keys, err = LoadKeyring(path)
					must(t, err)
					must(t, os.Remove(path))
					must(t, os.MkdirAll(filepath.Join(path, "in the way"), 0o700)) // makes writes fail even for root
					return start(t, "a", withSecurity(security), func(c *Config) { c.DataDir = data })
				}
				a := run(key(1), time.Time{})
				must(t, a.Keys().Replace(rotated, key(2)))
				if warned := strings.Contains(fmt.Sprint(a.Warnings()), "cannot store the gossip keys"); warned == c.hasData {
					t.Errorf("got warnings %v, want a storage warning only without a data directory", a.Warnings())
				}
				must(t, a.Close())
				if got := run(key(c.file), c.since).Keys().Secrets()[0][0]; got != c.want {
					t.Errorf("the node starts with key %d, want %d", got, c.want)
				}
			})
		})
	}
}
