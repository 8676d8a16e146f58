package codec

import "github.com/parley-mesh/parley/internal/friend"

// outboxJobFlags holds the parts of an OutboxJob that only Parley's own packages use.
type outboxJobFlags struct {
	// Isolated asks the member to run no other job in the same worker. It requires protocol.LevelJobIsolation.
	Isolated bool

	// Strict removes the time limit from the isolation. It is set only together with Isolated.
	Strict bool
}

type outboxJobFriend = friend.Field[outboxJobFlags]

func (j *OutboxJob) flags() *outboxJobFlags { return friend.Own(&j.outboxJobFriend) }
