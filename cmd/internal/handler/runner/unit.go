package runner

import (
	"context"

	"github.com/parley-mesh/parley/internal/await"
)

// unit is the part of a pool that is restarted as a whole: one worker, or all slots of a command that starts a
// process for each message. pool.mu guards it.
type unit struct {
	command    Command
	generation int
	end        context.CancelFunc
	wake       chan struct{} // interrupts the restart backoff

	state    state
	executor executor // set while the command is ready for messages
	running  int
	failures int // consecutive failures
}

// state combines what a unit is doing with whether its command has come up, which means that it has handled a message
// or kept running for a while.
type state uint8

const (
	checking state = iota // checking whether the command can run

	// The command has not come up yet.
	starting  // running, but has not read its input
	proving   // accepting messages
	faltering // exited, and waiting to restart

	// The command has come up.
	serving    // accepting messages
	pausing    // exited, and waiting to restart
	restarting // running, but has not read its input

	// The command cannot run or keeps exiting, so messages are rejected.
	down     // waiting to restart
	retrying // running, but has not read its input

	retired // receives no more messages
)

type event uint8

const (
	started event = iota // the command is running
	read                 // the command has read its input, and can accept messages
	proved               // the command has handled a message, or kept running
	ended                // the command exited cleanly, or failed without counting as down
	broke                // the command failed to start, or failed too often in a row
	updated              // the configuration was reloaded, so the command must come up again
	spared               // newer units have taken over
)

// transitions gives the next state for each state and event. Unlisted events are ignored, such as a success that is
// reported after the command has gone down.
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

// ready reports whether the unit accepts messages, regardless of free capacity. It also checks the executor, which
// stops slightly before the unit's state changes.
func (u *unit) ready() bool {
	return (u.state == proving || u.state == serving) && !await.IsClosed(u.executor.stopped())
}
