package codec

import "github.com/parley-mesh/parley/internal/friend"

// outboxJobFlags holds the parts of an OutboxJob that only Parley's own packages use.
type outboxJobFlags struct {
	// Isolated asks the member to run no other job in the same worker.
	Isolated bool

	// Strict removes the time limit from the isolation. It is set only together with Isolated.
	Strict bool
}

type outboxItemJob struct {
	// Number is the number in the message's job ID, or 0. An OutboxJob has the number in Seq instead.
	Number uint64
}

type outboxItemFriend = friend.Field[outboxItemJob]

func (it *OutboxItem) job() *outboxItemJob { return friend.Own(&it.outboxItemFriend) }

type outboxJobFriend = friend.Field[outboxJobFlags]

func (j *OutboxJob) flags() *outboxJobFlags { return friend.Own(&j.outboxJobFriend) }

type headersState struct {
	// Rejected is the error of the last Headers.Set that failed. Such headers must not be sent.
	Rejected error
}

type headersFriend = friend.Field[headersState]

func (h *Headers) state() *headersState { return friend.Own(&h.headersFriend) }
