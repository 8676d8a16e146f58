package api

import (
	"strings"

	"github.com/parley-mesh/parley/internal/text/display"
)

// OutboxContents counts what an agent's outboxes still hold, and what would be lost with its disk. It is the response
// to PathLeave.
type OutboxContents struct {
	Waiting  uint64 `json:"waiting,omitempty"` // includes running jobs
	Delayed  uint64 `json:"delayed,omitempty"`
	Dead     uint64 `json:"dead,omitempty"`
	Results  uint64 `json:"results,omitempty"`  // unread results
	Disabled string `json:"disabled,omitempty"` // why an outbox cannot be counted, and the remedy
	DataDir  string `json:"data_dir,omitempty"`
}

func (b OutboxContents) Undelivered() uint64 { return b.Waiting + b.Delayed }

func (b OutboxContents) Counts() string {
	var counts []string
	add := func(n uint64, noun string) {
		if n > 0 {
			counts = append(counts, display.Count(int(n), noun))
		}
	}
	add(b.Waiting, "waiting message")
	add(b.Delayed, "delayed job")
	add(b.Dead, "dead letter")
	add(b.Results, "unread result")
	return strings.Join(counts, ", ")
}

// Warning describes what an agent has left on its disk and what to do about it, or returns "" if there is nothing.
func (b OutboxContents) Warning() string {
	var advice string
	switch {
	case b.Disabled != "":
		return "the outbox is disabled, and may hold undelivered messages: " + b.Disabled
	case b.Undelivered() > 0:
		advice = `delivery resumes when the agent restarts. Before you delete this disk, restart the agent and run "parley leave --drain"`
	case b.Dead > 0:
		advice = `before you delete this disk, restart the agent and review "parley outbox ls --dead"`
	case b.Results > 0:
		advice = "if a program has yet to fetch them, restart the agent"
	default:
		return ""
	}
	return "the outbox in " + b.DataDir + " still holds " + b.Counts() + "; " + advice
}

// DrainProgress is one line of the stream at PathDrain. The agent sends several each second.
type DrainProgress struct {
	Phase DrainPhase `json:"phase"`
	OutboxContents
}

type DrainPhase string

// The phases of a drain, in order.
const (
	DrainDelivering DrainPhase = "delivering" // closing the stream cancels the drain
	DrainLeaving    DrainPhase = "leaving"    // the agent is shutting down, which cannot be cancelled
	DrainLeft       DrainPhase = "left"       // the last line
)
