package spcat

import (
	"time"

	_ "github.com/parley-mesh/parley/sp/ipc" // ipc:// of "parley sp"
	_ "github.com/parley-mesh/parley/sp/ws"  // ws:// and wss://
)

// role is a subcommand of "parley sp": one side of an SP pattern.
type role struct {
	name, summary, about, examples string

	aliases []string
	nngcat  []string // the flags that select the role without a subcommand

	sends      bool // sends --data, --file or lines
	receives   bool // prints what arrives
	duplex     bool // sends and receives independently
	answers    bool // replies with --data, --file or --exec
	hasAll     bool
	subscribes bool

	count       string        // help text of --count
	recvTimeout time.Duration // the default of --recv-timeout

	open func(*socketRun) error
}

const (
	countSent     = "exit after `N` messages; with -D or -F, send the body N times (default: once, or indefinitely with --interval)"
	countReceived = "exit after `N` messages; 0: no limit"
	countAsked    = "ask `N` times (default: once, or indefinitely with --interval)"
	countTalked   = "with -D or -F: send the body `N` times, and exit after one more --interval; otherwise: exit after receiving N messages"
)

func roles() []*role {
	return []*role{
		{
			name: "push", nngcat: []string{"push", "push0"}, sends: true, count: countSent,
			summary: "send messages, each to one of the peers (SP PUSH)",
			about: `Waits for a peer, then sends --data, --file, or each line of standard input. Exits when the
peers have read everything. SP has no acknowledgments, so standard error reports what is
known about delivery.`,
			examples: `
$ parley sp pull --listen logs &
$ parley sp push --dial logs -D "Hello world" --count 1000
$ seq 10 | parley sp push --dial logs --send-timeout 30`,
			open: openPush,
		},
		{
			name: "pull", nngcat: []string{"pull", "pull0"}, receives: true, count: countReceived,
			summary: "print pushed messages (SP PULL)",
			about: `Prints each message. The exit code is 5 if --recv-timeout expires before the first message,
or before --count messages have arrived.`,
			examples: `
$ parley sp pull --listen work --json # until Ctrl-C
$ parley sp push --listen ipc://work.sock -D job --count 3 &
$ parley sp pull --dial ipc://work.sock --quoted --count 3`,
			open: openPull,
		},
		{
			name: "req", nngcat: []string{"req", "req0"}, sends: true, receives: true, count: countAsked,
			summary: "send requests, each to one of the peers, and print the replies (SP REQ)",
			about: `Sends --data, --file, or each line of standard input. If a busy "parley sp rep" declines a
request, it goes to a free one. A request whose connection is lost is not retried, and the
exit code is 5.`,
			examples: `
$ parley sp rep -a node2 --listen upper --exec 'tr a-z A-Z' &
$ parley sp req --dial upper -D hello
$ parley sp req --dial parley://node2/upper --file in.txt --raw > out.txt`,
			open: openReq,
		},
		{
			name: "rep", nngcat: []string{"rep", "rep0"}, receives: true, answers: true, count: countReceived,
			summary: "answer requests (SP REP)",
			about: `Prints each request, and replies with --data, --file, or the output of --exec. Without one
of these, or if the command fails, no reply is sent, because SP has no error replies. While
--parallel commands are running, "parley sp req" uses another provider, and other
requesters wait.

The command reads the request from standard input and gets these variables:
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
			summary: "send messages to all subscribers (SP PUB)",
			about: `Waits for --peers subscribers, then sends --data, --file, or each line of standard input. A
message's prefix is its topic. The command waits for slow subscribers, but skips a stalled
one and reports the number of skipped messages on standard error.`,
			examples: `
$ parley sp pub --listen prices -D "gold 2412.5" --interval 1 &
$ parley sp sub --dial prices --count 1`,
			open: openPub,
		},
		{
			name: "sub", nngcat: []string{"sub", "sub0"}, receives: true, subscribes: true, count: countReceived,
			summary: "print published messages (SP SUB)",
			about:   "Prints each message that begins with a --subscribe prefix, or all messages by default.",
			examples: `
$ parley sp pub --listen tcp://127.0.0.1:5555 -D "gold 2412.5" --interval 1 &
$ parley sp sub --dial tcp://127.0.0.1:5555 --subscribe "gold " --count 1`,
			open: openSub,
		},
		{
			name: "surveyor", nngcat: []string{"surveyor", "surveyor0"}, sends: true, receives: true, count: countAsked, recvTimeout: 5 * time.Second,
			summary: "ask all respondents (SP SURVEYOR)",
			about: `Prints the answers as they arrive. A survey finishes when all respondents (the providers of
the name, the dialed addresses and the connected peers) have answered, or after
--recv-timeout (default 5s). After a timeout, the missing respondents are listed on standard
error, and the exit code is 6, or 5 if none answered.`,
			examples: `
$ parley sp respondent --listen health --data "healthy" &
$ parley sp surveyor --dial health -D "status?" --json`,
			open: openSurveyor,
		},
		{
			name: "respondent", nngcat: []string{"respondent", "respondent0"}, receives: true, answers: true, count: countReceived,
			summary: "answer surveys (SP RESPONDENT)",
			about:   `Prints each question and answers it as "parley sp rep" does. PARLEY_KIND is survey.`,
			examples: `
$ parley sp respondent --listen hosts --exec hostname # until Ctrl-C`,
			open: openRespondent,
		},
		{
			name: "pair", aliases: []string{"pair0"}, nngcat: []string{"pair0"}, sends: true, receives: true, duplex: true, count: countTalked,
			summary: "exchange messages with one peer (SP PAIR)",
			about: talkAbout + `

A pair has one peer at a time. This role is nngcat's --pair0. For nngcat's --pair, use
"parley sp peer".`,
			examples: `
$ parley sp pair --listen tcp://127.0.0.1:5555 &
$ parley sp pair --dial tcp://127.0.0.1:5555 -D hello --recv-timeout 1`,
			open: openPair,
		},
		{
			name: "bus", nngcat: []string{"bus", "bus0"}, sends: true, receives: true, duplex: true, count: countTalked,
			summary: "exchange messages with all peers (SP BUS)",
			about: talkAbout + `

A message reaches the directly connected peers. Sockets that pass the same name to
--listen and --dial form a full mesh, with one socket per node.`,
			examples: `
$ parley sp bus --listen room --dial room --lines # until Ctrl-C
$ parley sp bus --listen tcp://127.0.0.1:5555 &
$ parley sp bus --dial tcp://127.0.0.1:5555 -D hello --recv-timeout 1`,
			open: openBus,
		},
		{
			name: "star", nngcat: []string{"star"}, sends: true, receives: true, duplex: true, count: countTalked,
			summary: "exchange messages with all peers and forward theirs (mangos STAR)",
			about: talkAbout + `

Each socket forwards what it receives, so one listener with many dialers is enough.
The connections must not form a cycle. NNG and nanomsg lack this role.`,
			examples: `
$ parley sp star --listen tcp://127.0.0.1:5555 &
$ parley sp star --dial tcp://127.0.0.1:5555 -D hello --recv-timeout 1`,
			open: openStar,
		},
		{
			name: "peer", aliases: []string{"pair1"}, nngcat: []string{"pair", "pair1"}, sends: true, receives: true, duplex: true, count: countTalked, hasAll: true,
			summary: "exchange messages with any number of peers (SP PAIR version 1)",
			about: talkAbout + `

Each message goes to one peer in round-robin order, or to every peer with --all.`,
			examples: `
$ parley sp peer --listen tcp://127.0.0.1:5555 &
$ parley sp peer --dial tcp://127.0.0.1:5555 -D hello --recv-timeout 1`,
			open: openPeer,
		},
	}
}

const talkAbout = `Prints incoming messages, and sends --data, --file, or each line of standard input. Reading
from a terminal requires --lines. Exits on an interrupt, or when no message has arrived for
--recv-timeout.`
