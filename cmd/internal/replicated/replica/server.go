package replica

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/cmd/internal/replicated/raftstore"
	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/limit/ratelog"
	"github.com/parley-mesh/parley/internal/protocol"
	"github.com/parley-mesh/parley/internal/storage/filelock"
	"github.com/parley-mesh/parley/internal/storage/fsutil"
	"github.com/parley-mesh/parley/internal/storage/memkv"
	"github.com/parley-mesh/parley/internal/wiring"
	"github.com/parley-mesh/parley/netconn"
	"github.com/parley-mesh/parley/unicast"
)

// Config configures a [Server]. All exported fields are required.
type Config struct {
	Dir     string   // directory of the shared outbox
	Servers []string // sorted --outbox-at; an unlisted node serves until it has been replaced

	Cluster *cluster.Node
	Mail    *unicast.Messenger
	Network *netconn.Network
	Logger  *slog.Logger

	// Timeout is how long followers wait for the leader before they start an election.
	Timeout time.Duration

	// OpenEngine starts serving the outbox when this server has become the leader.
	OpenEngine func(wiring.Journal) (closeEngine func(), err error)

	// Import returns the contents of the single host's outbox in Dir, or nil if that outbox is empty.
	Import func() (*memkv.Map, error)

	// For tests.
	sync      raftstore.SyncFunc
	freeSpace func(dir string) (bytes int64, isKnown bool)
	logLimit  int64
}

// Server is one server of a replicated outbox. It never stops the agent: it reports failures in its status, and retries.
type Server struct {
	cfg        Config
	name       string
	dir        directory
	lock       *filelock.Lock
	limitedLog *ratelog.Log

	started     time.Time
	hasCaughtUp atomic.Bool // set once the server has caught up with a leader

	ctx    context.Context
	cancel context.CancelFunc
	tasks  sync.WaitGroup

	mu         sync.Mutex
	local      localState
	problem    problem
	closedAt   raftstore.Position // position of the files while the store is not open
	peers      map[string]*peer
	successor  raftstore.Lineage // a newer generation, learned from an incoming poll
	progress   progress
	hasContact bool // a peer has responded to a poll
}

// localState is what the server currently has on its disk.
type localState struct {
	store        *raftstore.Store // nil unless it is open
	run          uint64           // random for each opening of the store
	voter        *voter           // nil unless Raft is running
	isEmpty      bool             // known to have no jobs
	canImport    bool             // has the outbox of a single host
	isRecovering bool
	isRetired    bool
}

// problem is a condition that may need an operator; see replication.Server.
type problem struct {
	Text      string `json:"text,omitempty"`
	Remedy    string `json:"remedy,omitempty"`
	IsStopped bool   `json:"stopped,omitempty"`
}

func (p problem) Error() string { return p.Text + "; " + p.Remedy }

// Start starts a server in the background. Call [Server.Close] before the node shuts down.
func Start(cfg Config) (*Server, error) {
	if cfg.sync == nil {
		cfg.sync, cfg.freeSpace = raftstore.Sync, fsutil.FreeSpace
	}
	s := &Server{cfg: cfg, name: cfg.Cluster.Name(), dir: newDirectory(cfg.Dir), peers: make(map[string]*peer)}
	s.limitedLog, s.started = ratelog.NewLimited(cfg.Logger, 1, time.Minute), time.Now()
	if err := friend.Of(cfg.Mail).Reserve(protocol.TopicReplica, s.answerPoll); err != nil {
		return nil, err
	}
	friend.Of(cfg.Network).Restrict(listenerPrefix, s.isServer)
	s.ctx, s.cancel = context.WithCancel(context.Background())
	s.tasks.Go(s.run)
	s.tasks.Go(s.managePolls)
	return s, nil
}

// Close hands over the leadership if this server has it, and stops. It may be called more than once.
func (s *Server) Close() {
	s.cancel()
	s.tasks.Wait()
}

var errRetired = errors.New("this server has been replaced")

func (s *Server) run() {
	defer s.unlock()
	backoff := await.Backoff{Min: pollInterval, Max: 10 * time.Second}
	for s.ctx.Err() == nil {
		started := time.Now()
		err := s.runOnce()
		s.setLocal(localState{isRetired: errors.Is(err, errRetired)})
		if errors.Is(err, errRetired) {
			s.cfg.Logger.Info("this node is no longer a server of the outbox; its old files can be deleted", "dir", s.cfg.Dir)
			s.cancel()
		}
		if time.Since(started) > time.Minute {
			backoff.Reset()
		}
		if err != nil && s.ctx.Err() == nil {
			s.setProblem(s.diagnose(err))
			backoff.Sleep(s.ctx)
		}
	}
}

// runOnce returns nil if it should be called again.
func (s *Server) runOnce() (err error) {
	s.unlock() // lock again, in case the directory was deleted
	if s.lock, err = s.dir.lock(); err != nil {
		return err
	}
	if s.dir.has(replicaDir) && s.dir.has(hostFile) {
		return problem{
			Text: s.cfg.Dir + " has both a replica and the outbox.db of a single host", Remedy: "move one of them away", IsStopped: true,
		}
	}
	if s.dir.has(replicaDir, recoverFile) {
		s.readPosition()
		return s.recover()
	}
	return s.openReplica()
}

func (s *Server) openReplica() error {
	store, err := raftstore.Open(s.dir.path(replicaDir), s.cfg.sync)
	if err != nil {
		s.readPosition()
	}
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return s.createOrJoin()
	case errors.Is(err, raftstore.ErrUntrusted):
		return s.rejoin(err)
	case err != nil:
		return err
	}
	return s.participate(store)
}

// readPosition records the position of files that are not open, so that a recovery on another server can compare
// copies.
func (s *Server) readPosition() {
	var position raftstore.Position
	if contents, _ := raftstore.Read(s.dir.path(replicaDir)); contents != nil {
		position = contents.Position()
	}
	s.setPosition(position)
}

func (s *Server) setPosition(position raftstore.Position) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.closedAt = position
}

func (s *Server) unlock() {
	if s.lock != nil {
		s.lock.Release()
		s.lock = nil
	}
}

func (s *Server) diagnose(err error) problem {
	if p, ok := errors.AsType[problem](err); ok {
		return p
	}
	p := problem{Text: err.Error(), IsStopped: true}
	p.Remedy = fmt.Sprintf("check its disk; if the other servers are healthy, you can delete %s to rebuild this copy", s.cfg.Dir)
	if fsutil.IsFull(err) {
		p.Text, p.Remedy = "its disk is full", fmt.Sprintf("free some space for %s, and the server resumes automatically", s.cfg.Dir)
	}
	if errors.Is(err, raftstore.ErrNewerFormat) {
		p.Remedy = "upgrade this server"
	}
	return p
}

func (s *Server) setLocal(local localState) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.local = local
}

func (s *Server) setProblem(p problem) {
	s.mu.Lock()
	isNew := p != s.problem
	s.problem = p
	s.mu.Unlock()
	if isNew && p.Text != "" { // log only changes, because each retry may meet the same problem
		s.limitedLog.Line(p.Text, slog.LevelError, "this outbox server has a problem", "problem", p.Text, "remedy", p.Remedy)
	}
}

func (s *Server) isListed() bool { return slices.Contains(s.cfg.Servers, s.name) }

// awaitReports sleeps until new reports may have arrived. It returns false if the server is closing.
func (s *Server) awaitReports() bool { return await.Sleep(s.ctx, pollInterval/2) }
