package runner

import (
	"context"

	"github.com/parley-mesh/parley/internal/await"
)

// unit is the part of a pool that is restarted together: one worker, or all slots of a command
// that starts a process for each message. The pool's mutex guards it.
type unit struct {
	command    Command
	generation int
	end        context.CancelFunc
	wake       chan struct{} // ends a pause

	state    state
	executor executor // from the event read until its end
	running  int      // messages
	failures int      // in a row
}

// state says what a unit does, and how far its command is trusted. Workers and other commands have the same states.
type state uint8

const (
	checking state = iota // whether the command can run

	// The command has not come up yet.
	starting  // it runs, and has not read
	proving   // it takes messages
	faltering // it has ended, and waits for its next start

	// The command has come up.
	serving    // it takes messages
	pausing    // it has ended, and waits for its next start
	restarting // it runs, and has not read

	// The command cannot run or keeps ending, so messages are rejected.
	down     // it waits for its next start
	retrying // it runs, and has not read

	retired // it gets no further messages
)

// event is something that happens to a unit.
type event uint8

const (
	started event = iota // the command runs
	read                 // it can take messages
	proved               // it has handled a message, or stayed up
	ended                // in order, or by a failure that does not take it down
	broke                // its start came to nothing, or it has failed too often in a row
	updated              // a reload wants to see it come up again
	spared               // newer units have taken over
)

// transitions has the next state for each event. Other events change nothing, such as the success of a
// message that is reported after the command has gone down.
var transitions = map[state]map[event]state{
	checking:   {started: starting, broke: down, spared: retired},
	starting:   {read: proving, proved: restarting, ended: faltering, broke: down, spared: retired},
	proving:    {proved: serving, ended: faltering, broke: down, spared: retired},
	faltering:  {started: starting, proved: pausing, broke: down, spared: retired},
	serving:    {ended: pausing, broke: down, spared: retired},
	pausing:    {started: restarting, broke: down, updated: faltering, spared: retired},
	restarting: {read: serving, ended: pausing, broke: down, updated: starting, spared: retired},
	down:       {started: retrying, spared: retired},
	retrying:   {read: proving, ended: down, broke: down, spared: retired},
}

func (u *unit) on(e event) {
	if next, ok := transitions[u.state][e]; ok {
		u.state = next
	}
}

func (s state) hasComeUp() bool  { return s == serving || s == pausing || s == restarting }
func (s state) isDown() bool     { return s == down || s == retrying }
func (s state) isStarting() bool { return s == starting || s == restarting || s == retrying }
func (s state) isPaused() bool   { return s == faltering || s == pausing || s == down }

func (u *unit) capacity() int {
	if u.command.Worker {
		return 1
	}
	return u.command.Parallel
}

// ready reports whether the unit takes messages, if it has room. An executor stops a moment before its unit learns of it.
func (u *unit) ready() bool {
	return (u.state == proving || u.state == serving) && !await.IsClosed(u.executor.stopped())
}
