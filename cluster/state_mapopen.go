package cluster

import (
	"context"
	"errors"
	"fmt"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/lww"
	"github.com/parley-mesh/parley/cluster/internal/mapfile"
	"github.com/parley-mesh/parley/cluster/internal/share"
	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/protocol/wiretext"
)

// MapOptions makes a [Map] remove keys automatically, which suits short-lived keys. At most one field may be
// set, and all nodes must set the same one; see [ErrOtherOptions].
type MapOptions struct {
	// Owned makes keys ephemeral: each belongs to the instance that set it. The key is removed when that
	// instance closes the map, leaves or is listed as failed, and reappears if the instance returns after a
	// partition. Deleted keys use no space.
	//
	// Several instances may set the same key. Readers see the latest write, and the key is removed with its
	// last owner. The map is never persisted, and observers can only read it.
	Owned bool

	// MaxAge is a time to live (TTL): each key expires this long after its last write. A deleted key uses
	// space for the same duration. The minimum is one millisecond. By default, keys do not expire.
	//
	// A write expires according to the MaxAge of the node that made it, but never before the value that it
	// replaced. You can therefore change MaxAge in a rolling restart, which does not affect when earlier
	// writes expire. Of two concurrent writes or deletions, the one that expires later wins.
	//
	// Clock skew must be much smaller than MaxAge. A node logs writes that have already expired on arrival,
	// and rejects writes that are ahead of its clock by more than both their MaxAge and one minute. A node whose
	// clock jumps forward by the whole MaxAge forgets its tombstones until it receives them from a peer again.
	MaxAge time.Duration
}

func (o MapOptions) check() error {
	switch {
	case o.Owned && o.MaxAge != 0:
		return errors.New("a map cannot have both owned keys and a maximum age; choose one")
	case o.MaxAge != 0 && o.MaxAge < lww.MinAge:
		return fmt.Errorf("the maximum age is %v; set at least %v, or 0 for no limit", o.MaxAge, lww.MinAge)
	}
	return nil
}

// openMap is the part of a Map that does not depend on the type of its values.
type openMap struct {
	node    *Node
	name    string
	replica lww.Replica
	expire  func() lww.Needs // the replica's Maintain method; nil if its entries never expire
	file    *mapfile.File    // nil if the map is not persisted
	shared  *Shared
}

// mapOpenings numbers each call that opens an owned map, so that peers can tell a reopened map from its predecessor.
var mapOpenings atomic.Uint64

// Each kind of map has its own file extension, so that changing a map's options does not destroy its file.
const (
	plainExtension = "plain"
	agedExtension  = "aged"
)

// headroom is the part of share.MaxMerged that an owned or expiring map reserves for its snapshot's overhead.
const headroom = 1 << 20

// makeReplica creates the replica and loads its file. It returns the value for share.Traits.Kind.
func (m *openMap) makeReplica(options MapOptions) (kind string, err error) {
	opened := time.Now()
	config := lww.Config{
		MaxWritten: share.MaxState,
		MaxMerged:  share.MaxMerged - headroom,
		Now:        time.Now,
		Uptime:     func() time.Duration { return time.Since(opened) },
		Warn:       m.warn,
	}
	switch {
	case options.Owned:
		self := lww.Owner{Instance: m.node.instance, Opening: mapOpenings.Add(1)}
		owners := &mapOwners{node: m.node, state: m.name}
		owned := lww.NewOwned(config, self, owners.find)
		m.replica, m.expire = owned, owned.Maintain
		m.warnOfOtherFiles("")
		return wiretext.MapOwned, nil
	case options.MaxAge > 0:
		aged := lww.NewAged(config, options.MaxAge)
		m.replica, m.expire = aged, aged.Maintain
		return wiretext.MapAged, m.load(aged, agedExtension)
	}
	config.MaxMerged = share.MaxMerged - 1 // a snapshot has one extra byte
	plain := lww.NewPlain(config)
	m.replica = plain
	return "", m.load(plain, plainExtension)
}

func (m *openMap) warn(msg string, args ...any) {
	m.node.quiet.Warn(msg, append([]any{"state", m.name}, args...)...)
}

func (m *openMap) load(source mapfile.Source, extension string) (err error) {
	dir := m.node.settings.DataDir
	if dir == "" {
		return nil
	}
	m.warnOfOtherFiles(extension)
	m.file, err = mapfile.Load(mapfile.Path(dir, m.name, extension), source, m.node.log.With("state", m.name).Warn)
	return err
}

func (m *openMap) warnOfOtherFiles(own string) {
	dir := m.node.settings.DataDir
	for _, extension := range []string{plainExtension, agedExtension} {
		if dir == "" || extension == own {
			continue
		}
		path := mapfile.Path(dir, m.name, extension)
		if _, err := os.Stat(path); err == nil {
			m.node.log.Warn("a shared map was stored with different options, so its stored keys were not loaded; restore those options, or delete the file",
				"state", m.name, "file", path)
		}
	}
}

// run uses separate goroutines for expiry and file writes, so that a slow disk does not delay expiry.
func (m *openMap) run(ctx context.Context, sh *share.Shared) {
	var wg sync.WaitGroup
	defer wg.Wait()
	if m.expire != nil {
		wg.Go(func() { m.maintain(ctx, sh, m.expire) })
	}
	if m.file != nil {
		m.file.Run(ctx)
	}
	<-ctx.Done()
}

// maintenanceDelay batches expirations and member changes that occur in quick succession.
const maintenanceDelay = 20 * time.Millisecond

// maintain calls step to expire a replica's entries, and performs the writes and fetches that step requests, until ctx
// is done.
func (m *openMap) maintain(ctx context.Context, sh *share.Shared, step func() lww.Needs) {
	fetches := await.Backoff{Min: time.Second, Max: 30 * time.Second}
	var nextFetch time.Time
	for ctx.Err() == nil {
		members := m.node.roster.NextChange()
		needs := step()
		if needs.Forgotten {
			sh.NoteForgotten()
		}
		if needs.Change != nil {
			_ = sh.Write(func() ([]byte, error) { return needs.Change, nil }) // fails only if the map is closed or read-only
		}
		if !needs.Fetch || needs.Forgotten {
			fetches.Reset()
			nextFetch = time.Time{}
		}
		if needs.Fetch && !time.Now().Before(nextFetch) {
			sh.Recheck()
			nextFetch = time.Now().Add(fetches.Next())
		}

		select {
		case <-time.After(max(needs.Next, maintenanceDelay)):
		case <-members:
			await.Sleep(ctx, maintenanceDelay)
		case <-ctx.Done():
		}
	}
}

var errObserverOwns = errors.New("an observer cannot own keys because it is not a member; write through a member")

func (m *openMap) write(verb string, apply func() ([]byte, error)) error {
	if _, owned := m.replica.(*lww.Owned); owned && m.node.settings.Observer {
		return m.shared.explain(verb, errObserverOwns)
	}
	err := m.shared.state.Write(apply)
	if errors.Is(err, lww.ErrReleased) {
		err = stateClosedError{}
	}
	return m.shared.explain(verb, err)
}

func (m *openMap) close() error {
	if owned, ok := m.replica.(*lww.Owned); ok {
		// Tell peers directly that this node's keys are gone. They would otherwise learn it from this node's gossiped
		// record, which is slower and does not change if the map is reopened immediately.
		_ = m.shared.state.Write(func() ([]byte, error) { return owned.Release(), nil })
	}
	again := m.shared.closed.Load()
	if err := m.shared.Close(); err != nil || again || m.file == nil {
		return err
	}
	return m.shared.explain("store", m.file.Save())
}

// mapOwners maps instance IDs to the names of the live members that share a map, so that changes need not carry
// names. The replica's lock guards it.
type mapOwners struct {
	node  *Node
	state string

	names   map[uint64]string
	version uint64 // the view version from which names was built
}

func (o *mapOwners) find(instance uint64) (name string, listed bool) {
	o.node.roster.RLock()
	defer o.node.roster.RUnlock()
	if version := o.node.roster.Version(); o.names == nil || version != o.version {
		o.names, o.version = make(map[uint64]string, len(o.names)), version
		for r := range o.node.table.Listed() {
			if r.Alive() && !r.Observer && r.States != "" && r.States.MayHave(o.state) {
				o.names[r.Instance] = r.Name
			}
		}
	}
	name, listed = o.names[instance]
	return name, listed
}
