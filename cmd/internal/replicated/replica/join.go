package replica

import (
	"cmp"
	"crypto/rand"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/hashicorp/raft"

	"github.com/parley-mesh/parley/cmd/internal/replicated/raftstore"
	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/storage/memkv"
)

func (s *Server) createOrJoin() (err error) {
	if !s.isListed() {
		return s.retire()
	}
	var imported *memkv.Map
	if s.dir.has(hostFile) {
		if imported, err = s.cfg.Import(); err != nil {
			return problem{Text: "cannot import its outbox: " + err.Error(), Remedy: "correct that, and the import is retried", IsStopped: true}
		}
	}
	importedAt, suspects := time.Now(), make(map[string]bool)
	s.setLocal(localState{isEmpty: imported == nil, canImport: imported != nil})
	for s.awaitReports() {
		view := s.view()
		if leader := view.leader(); imported == nil && leader != nil {
			return s.startEmpty(leader.Lineage, "")
		}
		var obstacle problem
		if view.creator() == s.name {
			obstacle = s.findOtherOutbox(suspects)
			if obstacle == (problem{}) {
				s.setLocal(localState{})
				s.cfg.Logger.Info("creating the replicated outbox", "servers", s.cfg.Servers, "imported", imported != nil)
				lineage := raftstore.Lineage{ID: rand.Text(), Generation: time.Now().UnixNano()}
				return s.create(lineage, &state{cmp.Or(imported, memkv.New()), importedAt})
			}
		}
		for _, name := range s.cfg.Servers {
			if r := view.reports[name]; imported != nil && name != s.name && r != nil && (r.CanImport || r.Applied > 0) {
				obstacle = separateOutboxes(name)
			}
		}
		s.setProblem(obstacle)
		if obstacle != (problem{}) {
			await.Sleep(s.ctx, 2*time.Second) // findOtherOutbox queries every member, so retry slowly
		}
	}
	return nil
}

func separateOutboxes(other string) problem {
	return problem{
		Text:   fmt.Sprintf("it holds a different outbox than %s, and outboxes cannot be merged", other),
		Remedy: "stop the server whose jobs you do not need, move its shared-outbox directory away, and start it again",
	}
}

// creator returns the server that may create the outbox, or "". All servers must respond, because any of them could
// have the only remaining copy of an existing outbox.
func (v *view) creator() string {
	if !v.isUnanimous() {
		return ""
	}
	withData := slices.DeleteFunc(slices.Clone(v.self.Servers), func(name string) bool { return v.reports[name].IsEmpty })
	switch {
	case len(withData) == 0:
		return v.self.Servers[0]
	case len(withData) == 1 && v.reports[withData[0]].CanImport:
		return withData[0]
	}
	return ""
}

// rejoin replaces files that cannot be trusted. It keeps them until there is a leader, because a recovery may need
// them.
func (s *Server) rejoin(cause error) error {
	return s.joinNextLeader(problem{
		Text:      "it cannot use its copy of the outbox, because " + cause.Error(),
		Remedy:    `make sure that a majority of intact servers is running, and it rejoins automatically; if there is none, use "parley outbox recover"`,
		IsStopped: true,
	})
}

func (s *Server) joinNextLeader(p problem) error {
	s.setProblem(p)
	for s.awaitReports() {
		if leader := s.view().leader(); leader != nil {
			return s.startEmpty(leader.Lineage, p.Text)
		}
	}
	return nil
}

// startEmpty makes this server a new voter, which waits for the leader to add it. reason explains why its old files are
// discarded, and is empty if it had none.
func (s *Server) startEmpty(lineage raftstore.Lineage, reason string) error {
	if reason != "" {
		s.cfg.Logger.Warn("replacing this server's copy of the outbox", "reason", reason, "old_files", s.dir.path(discardedDir))
	}
	return s.replaceFiles(lineage, func(*raftstore.Store) error { return nil })
}

// create makes this server the only voter of a new Raft group, with the given contents.
func (s *Server) create(lineage raftstore.Lineage, initial *state) error {
	return s.replaceFiles(lineage, func(store *raftstore.Store) error {
		id := voterID(store.Stats().Identity)
		members := raft.Configuration{Servers: []raft.Server{{ID: id, Address: raft.ServerAddress(id)}}}
		// Start at index 2, so that entry 1 never exists. Raft then has to send every new server the snapshot.
		meta := raft.SnapshotMeta{Version: raft.SnapshotVersionMax, Index: 2, Term: 1, Configuration: members, ConfigurationIndex: 2}
		sink, err := store.CreateAt(meta, initial.changed)
		if err != nil {
			return err
		}
		if err := initial.Persist(sink); err != nil {
			_ = sink.Cancel()
			return err
		}
		return sink.Close()
	})
}

func (s *Server) replaceFiles(lineage raftstore.Lineage, fill func(*raftstore.Store) error) error {
	return s.dir.replace(func(dir string) error {
		id := raftstore.Identity{Lineage: lineage, Node: s.name, Disk: strings.ToLower(rand.Text()[:12])}
		store, err := raftstore.Create(dir, id, s.cfg.sync)
		if err != nil {
			return err
		}
		defer store.Close()
		return fill(store)
	})
}
