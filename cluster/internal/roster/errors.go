package roster

import (
	"errors"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/pace"
	"github.com/parley-mesh/parley/internal/protocol/wiretext"
	"github.com/parley-mesh/parley/internal/wiring"
)

// These errors explain why an instance is down. Package cluster exports them.
var (
	ErrFailed   error = failedError("node has failed")
	ErrUnproven error = failedError("node's certificate is no longer valid")
)

type failedError string

func (e failedError) Error() string  { return string(e) }
func (failedError) NodeFailed() bool { return true }

// These errors explain why a node refuses a new instance, whether in gossip or as its home.
var (
	ErrDeparted  = errors.New("the instance has left")
	ErrStale     = errors.New(wiretext.StaleInstance)
	ErrFull      = errors.New("the member limit has been reached")
	ErrInstances = errors.New("the name has too many live or recent instances")
)

// InstanceRate limits how fast new instances of one name are admitted. Observers have a separate limit at the same
// rate. Even a dead instance is costly, because memberlist includes it in every state exchange for at least 30 s.
var InstanceRate = pace.Rate{Every: 500 * time.Millisecond, Burst: 64}

var _ wiring.FailedNode = failedError("")
