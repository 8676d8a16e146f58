package cli

import (
	"context"
	"errors"
	"time"

	"github.com/parley-mesh/parley/cmd/internal/spcat"
	"github.com/parley-mesh/parley/identity"
	"github.com/parley-mesh/parley/sp"
	"github.com/urfave/cli/v2"

	_ "github.com/parley-mesh/parley/sp/ipc" // ipc:// of "parley sp"
	_ "github.com/parley-mesh/parley/sp/ws"  // ws:// and wss://
)

// spVerb is a role of "parley sp".
type spVerb struct {
	name, usage, about, examples string

	aliases  []string
	nngcat   []string      // the flags that name the role
	sends    bool          // bodies, lines
	receives bool          // prints
	talks    bool          // does both, independently
	answers  bool          // with --data, --file or --exec
	spreads  bool          // --all
	prefixes bool          // --subscribe
	count    string        // what --count counts
	patience time.Duration // the default of --recv-timeout

	open func(*spSession) error
}

func (v *spVerb) flags() []cli.Flag {
	flags := spAddressFlags()
	if v.sends {
		flags = append(flags, spSendFlags()...)
	}
	if v.spreads {
		flags = append(flags, boolean("all", "", "send each message to all peers"))
	}
	if v.answers {
		flags = append(flags, spBodyFlags()...)
		flags = append(flags,
			text("exec", "e", "answer with the output of this shell `COMMAND`", ""),
			integer("parallel", "p", "with --exec: run up to `N` commands at a time", 4))
	}
	if v.prefixes {
		flags = append(flags, verbatimList("subscribe", "", "receive only messages that begin with `PREFIX`; repeatable (default: everything)"))
	}
	flags = append(flags, spCountFlag(v.count))
	if v.receives {
		flags = append(flags, spReceiveFlags()...)
	}
	return append(flags, spCommonFlags()...)
}

const (
	countSent     = "end after `N` messages; with -D or -F, send the body N times (default: once, or without end with --interval)"
	countReceived = "end after `N` messages; 0: never"
	countAsked    = "ask `N` times (default: once, or without end with --interval)"
	countTalked   = "with -D or -F: send the body `N` times, and end when --interval has passed once more; otherwise: end after N received messages"
)

func spVerbs() []*spVerb {
	return []*spVerb{
		{
			name: "push", nngcat: []string{"push", "push0"}, sends: true, count: countSent,
			usage: "send messages, each to one of the peers (SP PUSH)",
			about: `Waits for a peer and sends --data, --file, or each line of standard input. Ends when
the peers have read everything. SP has no acknowledgements; standard error says
what is known.`,
			examples: `
$ parley sp pull --listen logs &
$ parley sp push --dial logs -D "Hello world" --count 1000
$ seq 10 | parley sp push --dial logs --send-timeout 30`,
			open: openPush,
		},
		{
			name: "pull", nngcat: []string{"pull", "pull0"}, receives: true, count: countReceived,
			usage: "print pushed messages (SP PULL)",
			about: `Prints each message. The exit code is 5 when --recv-timeout passes before the first
message, or before --count messages have arrived.`,
			examples: `
$ parley sp pull --listen work --json # until Ctrl-C
$ parley sp push --listen ipc://work.sock -D job --count 3 &
$ parley sp pull --dial ipc://work.sock --quoted --count 3`,
			open: openPull,
		},
		{
			name: "req", nngcat: []string{"req", "req0"}, sends: true, receives: true, count: countAsked,
			usage: "send requests, each to one of the peers, and print the replies (SP REQ)",
			about: `Sends --data, --file, or each line of standard input. A request that a busy
"parley sp rep" declines goes to a free one. A request whose connection is lost is
not repeated: the exit code is 5.`,
			examples: `
$ parley sp rep -a node2 --listen upper --exec 'tr a-z A-Z' &
$ parley sp req --dial upper -D hello
$ parley sp req --dial parley://node2/upper --file in.txt --raw > out.txt`,
			open: openReq,
		},
		{
			name: "rep", nngcat: []string{"rep", "rep0"}, receives: true, answers: true, count: countReceived,
			usage: "answer requests (SP REP)",
			about: `Prints each request and replies with --data, --file, or the output of --exec.
Without one of these it sends no replies. A command that fails sends no reply
either, because SP has no error message. While --parallel commands run,
"parley sp req" goes to a free provider; other requesters wait.

The command reads the request on standard input and has these variables:
  PARLEY_KIND      request
  PARLEY_REMOTE    the peer's address
  PARLEY_FROM      the peer's authenticated name, if any`,
			examples: `
$ parley sp rep --listen tcp://127.0.0.1:5555 --data 42 # until Ctrl-C
$ parley sp rep --listen jobs --exec ./worker --parallel 16 # until Ctrl-C`,
			open: openRep,
		},
		{
			name: "pub", nngcat: []string{"pub", "pub0"}, sends: true, count: countSent,
			usage: "send messages to all subscribers (SP PUB)",
			about: `Waits for --peers subscribers and sends --data, --file, or each line of standard
input. The beginning of a message is its topic. Slow subscribers are waited for.
A stalled one is skipped, and standard error counts the skipped messages.`,
			examples: `
$ parley sp pub --listen prices -D "gold 2412.5" --interval 1 &
$ parley sp sub --dial prices --count 1`,
			open: openPub,
		},
		{
			name: "sub", nngcat: []string{"sub", "sub0"}, receives: true, prefixes: true, count: countReceived,
			usage: "print published messages (SP SUB)",
			about: `Prints each message that begins with a prefix of --subscribe; by default, all.`,
			examples: `
$ parley sp pub --listen tcp://127.0.0.1:5555 -D "gold 2412.5" --interval 1 &
$ parley sp sub --dial tcp://127.0.0.1:5555 --subscribe "gold " --count 1`,
			open: openSub,
		},
		{
			name: "surveyor", nngcat: []string{"surveyor", "surveyor0"}, sends: true, receives: true, count: countAsked, patience: 5 * time.Second,
			usage: "ask all respondents (SP SURVEYOR)",
			about: `Prints the answers as they arrive. A survey ends when all respondents have answered:
the providers of the name, the dialed addresses and the connected peers. It also
ends after --recv-timeout (default 5s). Standard error then names the missing
respondents, and the exit code is 6, or 5 if none answered.`,
			examples: `
$ parley sp respondent --listen health --data "all well" &
$ parley sp surveyor --dial health -D "all well?" --json`,
			open: openSurveyor,
		},
		{
			name: "respondent", nngcat: []string{"respondent", "respondent0"}, receives: true, answers: true, count: countReceived,
			usage: "answer surveys (SP RESPONDENT)",
			about: `Prints each question and answers it as "parley sp rep" does. PARLEY_KIND is survey.`,
			examples: `
$ parley sp respondent --listen hosts --exec hostname # until Ctrl-C`,
			open: openRespondent,
		},
		{
			name: "pair", aliases: []string{"pair0"}, nngcat: []string{"pair0"}, sends: true, receives: true, talks: true, count: countTalked,
			usage: "talk with one peer (SP PAIR)",
			about: talkAbout + `

A pair has one peer at a time. This is nngcat's --pair0; its --pair is
"parley sp peer".`,
			examples: `
$ parley sp pair --listen tcp://127.0.0.1:5555 &
$ parley sp pair --dial tcp://127.0.0.1:5555 -D hello --recv-timeout 1`,
			open: openPair,
		},
		{
			name: "bus", nngcat: []string{"bus", "bus0"}, sends: true, receives: true, talks: true, count: countTalked,
			usage: "talk with all peers (SP BUS)",
			about: talkAbout + `

A message reaches the directly connected peers. Sockets that give the same name to
--listen and --dial form a full mesh, with one socket a node.`,
			examples: `
$ parley sp bus --listen room --dial room --lines # until Ctrl-C
$ parley sp bus --listen tcp://127.0.0.1:5555 &
$ parley sp bus --dial tcp://127.0.0.1:5555 -D hello --recv-timeout 1`,
			open: openBus,
		},
		{
			name: "star", nngcat: []string{"star"}, sends: true, receives: true, talks: true, count: countTalked,
			usage: "talk with all peers and forward their messages (mangos' STAR)",
			about: talkAbout + `

Each socket forwards what it receives, so one listener with many dialers is enough.
The connections must not form a cycle. NNG and nanomsg lack this role.`,
			examples: `
$ parley sp star --listen tcp://127.0.0.1:5555 &
$ parley sp star --dial tcp://127.0.0.1:5555 -D hello --recv-timeout 1`,
			open: openStar,
		},
		{
			name: "peer", aliases: []string{"pair1"}, nngcat: []string{"pair", "pair1"}, sends: true, receives: true, talks: true, count: countTalked, spreads: true,
			usage: "talk with any number of peers (SP PAIR, second version)",
			about: talkAbout + `

Each message goes to one peer, in turn; with --all, to every peer.`,
			examples: `
$ parley sp peer --listen tcp://127.0.0.1:5555 &
$ parley sp peer --dial tcp://127.0.0.1:5555 -D hello --recv-timeout 1`,
			open: openPeer,
		},
	}
}

const talkAbout = `Prints incoming messages and sends --data, --file, or each line of standard input.
A terminal is read only with --lines. Ends on an interrupt, or when no message has
arrived for --recv-timeout.`

// proven is the name of the node that a peer has proven to be.
func proven(peer string) string {
	if p, err := identity.ParsePeer(peer); err == nil {
		return p.Name
	}
	return peer
}

func (s *spSession) incoming(in sp.Inbound) spcat.Message {
	from := in.Remote.String()
	return spcat.Message{Body: in.Body, From: from, Node: in.Node, Peer: proven(in.Peer), Time: time.Now()}
}

func openPull(s *spSession) error {
	surplus := make(chan struct{}, 1)
	p, err := sp.NewPuller(func(ctx context.Context, in sp.Inbound) {
		if s.take.Take(s.incoming(in)) {
			s.take.Finish()
			return
		}
		// It was not wanted, so it must not count as handled: the connection breaks.
		select {
		case surplus <- struct{}{}:
		default:
		}
		<-ctx.Done()
	}, s.cfg)
	if err != nil {
		return err
	}
	s.sock = p.Socket
	s.shutdown = func(ctx context.Context) error {
		ctx, cancel := context.WithCancel(ctx)
		defer cancel()
		done := make(chan struct{})
		defer close(done)
		go func() { // ended by the end of shutdown
			select {
			case <-surplus:
				cancel()
			case <-done:
			}
		}()
		return p.Shutdown(ctx)
	}
	return nil
}

func openRep(s *spSession) error {
	handle, err := s.answering("request")
	if err != nil {
		return err
	}
	r, err := sp.NewReplier(handle, s.cfg)
	if err != nil {
		return err
	}
	s.sock, s.shutdown = r.Socket, r.Shutdown
	return nil
}

func openRespondent(s *spSession) error {
	handle, err := s.answering("survey")
	if err != nil {
		return err
	}
	r, err := sp.NewRespondent(handle, s.cfg)
	if err != nil {
		return err
	}
	s.sock, s.shutdown = r.Socket, r.Shutdown
	return nil
}

func openSurveyor(s *spSession) error {
	v, err := sp.NewSurveyor(s.cfg)
	if err != nil {
		return err
	}
	s.sock, s.shutdown = v.Socket, v.Shutdown
	s.ask = func(ctx context.Context, question []byte, answered func(spcat.Message) error) error {
		survey, err := v.Survey(ctx, question)
		if err != nil {
			return err
		}
		defer survey.Close()
		some := false
		for a := range survey.Answers() {
			from := a.URL
			if a.Remote != nil {
				from = a.Remote.String()
			}
			if err := answered(spcat.Message{Body: a.Body, From: from, Node: a.Node, Peer: proven(a.Peer), Time: time.Now()}); err != nil {
				return err
			}
			some = true
		}
		if errors.Is(ctx.Err(), context.Canceled) {
			return context.Cause(ctx) // the user did not wait for them
		}
		// At once: there may be no end of surveys.
		s.noteMissing(survey.Missing())
		if !some && ctx.Err() != nil {
			return context.Cause(ctx)
		}
		return nil
	}
	return nil
}
