package pubsub

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"sync"
	"time"

	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/identity"
	"github.com/parley-mesh/parley/internal/pattern"
	"github.com/parley-mesh/parley/internal/quiet"
	"github.com/parley-mesh/parley/unicast"
)

// Directory is what [Topics] needs of a cluster. *cluster.Node is one, and documents the methods.
type Directory interface {
	Name() string
	Instance() uint64
	IsObserver() bool
	Done() <-chan struct{}

	Members() []cluster.Member
	Member(name string) (cluster.Member, bool)
	Recipients(service string) map[string]bool
	Lookup(node, service string) (codec.Endpoint, error)
	GroupsChanged() <-chan struct{}
	Advertise(service, endpoint string) error
	Withdraw(service string) error

	Identity() *identity.Identity
	AllowsMember(name, kind, topic string) bool
	MayEnter(node, group string) bool
}

// Config configures [Topics]. The zero value works.
type Config struct {
	// QueueBytes bounds each queue: of a subscription, and at the publisher that for a node or a group.
	// One larger message may exceed it. Default 8 MiB.
	QueueBytes int

	// InterestWait is how long Publish waits for a member's interest. Default 1 s.
	InterestWait time.Duration

	// GroupTimeout ends the context of a handler in a group. It begins when the member gets the
	// message. A publisher that sets it also limits the members of other nodes, unless the message is
	// Acked. Default 1 hour; negative: no limit.
	GroupTimeout time.Duration

	// GroupWait is how long the queued messages of a group wait when its last member has gone.
	// Then they are dropped, and reported to the next member. Default 30 s; negative: no wait.
	GroupWait time.Duration

	Logger *slog.Logger // nil: slog.Default()
}

// The quotas of one node.
const (
	MaxPatterns  = 4096    // distinct pairs of pattern and group
	MaxKept      = 256     // topics with a kept message
	MaxKeptBytes = 4 << 20 // of all kept bodies

	maxInterestBytes = 256 << 10
	maxPeers         = 8192 // entries of each table that peers can add to
)

// Causes, for errors.Is.
var (
	ErrClosed        = errors.New("closed")                            // the Topics or the Subscription has ended
	ErrInvalid       = errors.New("not valid")                         // a topic, pattern, group or option
	ErrQuota         = errors.New("quota reached")                     // see MaxPatterns, MaxKept and MaxKeptBytes
	ErrNoSubscribers = errors.New("no subscribers")                    // see RequireSubscribers
	ErrIncomplete    = errors.New("not handled everywhere")            // see Acked and Topics.Publish
	ErrLagged        = errors.New("dropped because its queue is full") // in Receipt.Failed
)

// Topics publishes and subscribes for one node. All methods may be called concurrently.
type Topics struct {
	node   Directory
	mail   *unicast.Messenger
	cfg    Config
	log    *quiet.Log // writes to lines, so it may be used under any lock
	lines  *quiet.Queue
	opened time.Time

	// A goroutine that locks both locks sub first.
	sub subscriber
	pub publisher

	ctx     context.Context // ends with Close
	cancel  context.CancelFunc
	spawnMu sync.Mutex
	workers sync.WaitGroup
	count   counters
}

// logQueueSize is how many lines wait for Config.Logger. More are dropped and counted.
const logQueueSize = 64

// Open adds topics to a node and its mailbox. Call it once, before the node joins a cluster.
// It causes no traffic until the node publishes or subscribes. A parley.Node has called it already.
func Open(node Directory, mail *unicast.Messenger, cfg Config) (*Topics, error) {
	if cfg.QueueBytes < 0 || cfg.InterestWait < 0 {
		return nil, errors.New("pubsub: config: QueueBytes and InterestWait cannot be negative")
	}
	cfg.QueueBytes = cmp.Or(cfg.QueueBytes, 8<<20)
	cfg.InterestWait = cmp.Or(cfg.InterestWait, time.Second)
	cfg.GroupWait = cmp.Or(cfg.GroupWait, 30*time.Second)
	lines := quiet.NewQueue(cmp.Or(cfg.Logger, slog.Default()).With("node", node.Name()), logQueueSize)
	t := &Topics{node: node, mail: mail, cfg: cfg, opened: time.Now(), log: quiet.New(lines.Logger()), lines: lines}
	t.ctx, t.cancel = context.WithCancel(context.Background())
	t.sub.init(t)
	t.pub.init(t)
	if err := mail.ReserveBorrowing(reservedTopic, t.serve); err != nil {
		t.cancel()
		lines.Close()
		return nil, fmt.Errorf("pubsub: open: %w", err)
	}
	mail.ReserveSlots(reservedTopic, &t.sub)
	return t, nil
}

// Drain prepares the end of the node; call it before the mailbox shuts down. It drains all subscriptions
// and then calls [Topics.Flush]. Afterwards Subscribe fails, and each Publish waits for its message to leave.
func (t *Topics) Drain(ctx context.Context) error {
	defer t.sub.stopNotifying()
	var err error
	var first *DrainError
	for _, s := range t.sub.withdrawAll() {
		switch cut := s.drain(ctx); {
		case cut == nil:
		case first == nil:
			first, err = cut, cut
		default:
			first.Handlers += cut.Handlers
		}
	}
	t.pub.draining.Store(true)
	return errors.Join(err, t.Flush(ctx))
}

// Close drops what is queued, cancels the contexts of handlers and waits for them.
// It may be called more than once, but not by a handler. It returns nil.
func (t *Topics) Close() error {
	t.spawnMu.Lock()
	t.cancel()
	t.spawnMu.Unlock()
	t.pub.close()
	t.sub.withdrawAll()
	t.workers.Wait()
	t.lines.Close()
	return nil
}

// spawn runs f in a goroutine that Close waits for, unless Close has begun.
func (t *Topics) spawn(f func()) bool {
	t.spawnMu.Lock()
	defer t.spawnMu.Unlock()
	if t.ctx.Err() != nil {
		return false
	}
	t.workers.Go(f)
	return true
}

// serve answers the calls of peers. body is valid until it returns.
func (t *Topics) serve(ctx context.Context, from string, body []byte) ([]byte, error) {
	c, err := parseCall(body)
	switch {
	case err != nil:
		return nil, err
	case t.ctx.Err() != nil:
		return nil, unicast.ErrNoListener
	case c.Op != codec.TopicJob && c.To != t.node.Instance():
		return nil, fmt.Errorf("%w: the node has restarted", unicast.ErrBusy)
	}
	peer := instance{from, c.From}
	switch c.Op {
	case codec.TopicFetch, codec.TopicLease:
		return t.sub.serveFetch(peer, c.Op == codec.TopicLease, c.Number != 0)
	case codec.TopicIntroduce:
		return t.sub.serveIntroduce(peer)
	case codec.TopicNotify:
		return nil, t.pub.serveNotify(ctx, peer, c.Number)
	case codec.TopicBatch:
		return t.sub.serveBatch(ctx, peer, &c), nil
	case codec.TopicCollect:
		return t.sub.serveCollect(ctx, ackID{peer, c.Number})
	case codec.TopicJob:
		return t.sub.serveJob(ctx, from, &c)
	}
	return nil, errMalformed
}

// instance is one run of a node.
type instance struct {
	name string
	id   uint64
}

func (t *Topics) self() instance { return instance{t.node.Name(), t.node.Instance()} }

func (t *Topics) call(ctx context.Context, to instance, op codec.TopicOp, number uint64) ([]byte, error) {
	return t.mail.RequestReserved(ctx, to.name, reservedTopic, codec.TopicCall{Op: op, From: t.node.Instance(), To: to.id, Number: number}.Append(nil))
}

// presence is what the member list says of an instance.
type presence int

const (
	unlisted presence = iota // gossip may still bring it
	alive
	down // it has failed or has no mailbox, and may return
	left
)

// gossipTime is how long an unlisted instance is expected to appear.
const gossipTime = 10 * time.Second

func (t *Topics) presenceOf(i instance) presence {
	if ep, err := t.node.Lookup(i.name, unicast.ServiceRep); err == nil && ep.Instance == i.id {
		return alive
	}
	switch m, ok := t.node.Member(i.name); {
	case !ok || m.Instance != i.id:
		return unlisted
	case m.Status == cluster.Left:
		return left
	}
	return down
}

// contact is an instance that this node has heard of, perhaps ahead of gossip.
type contact struct {
	instance
	heard  time.Time
	listed bool // at some time
}

func (t *Topics) hearOf(i instance) contact {
	return contact{i, time.Now(), t.presenceOf(i) != unlisted}
}

// admits reports whether a table has room for i. Listed instances always fit. Other instance numbers are
// only claims, of which a name gets a few.
func admits[V any](t *Topics, table map[instance]V, i instance) bool {
	if t.presenceOf(i) != unlisted {
		return true
	}
	if len(table) >= maxPeers {
		return false
	}
	const maxPerName = 4
	n := 0
	for other := range table {
		if other.name == i.name {
			n++
		}
	}
	return n < maxPerName
}

// locate returns the presence of c. One that was replaced, or never appeared, has left.
func (t *Topics) locate(c *contact) presence {
	p := t.presenceOf(c.instance)
	if p != unlisted {
		c.listed = true
	} else if c.listed || time.Since(c.heard) > gossipTime {
		return left
	}
	return p
}

// semaphore has as many slots as its capacity.
type semaphore chan struct{}

// acquire takes a slot. It returns false if ctx ends while none is free.
func (s semaphore) acquire(ctx context.Context) bool {
	select {
	case s <- struct{}{}:
		return true
	default:
	}
	select {
	case s <- struct{}{}:
		return true
	case <-ctx.Done():
		return false
	}
}

func (s semaphore) release() { <-s }

// wait waits for news, which may be nil, for at most d. It reports whether ctx is still live.
func wait(ctx context.Context, news <-chan struct{}, d time.Duration) bool {
	timer := time.NewTimer(d)
	defer timer.Stop()
	select {
	case <-news:
	case <-timer.C:
	case <-ctx.Done():
	}
	return ctx.Err() == nil
}

// backoff returns the pause after that many failures in a row.
func backoff(failures int) time.Duration { return 15 * time.Millisecond << min(failures, 6) }

// CheckPattern returns the error that Subscribe has for an invalid pattern. It matches [ErrInvalid].
// For a wildcard of NATS, MQTT or AMQP it names the pattern to use.
func CheckPattern(p string) error {
	err := cmp.Or(checkText(p), pattern.Check(p))
	if ours := pattern.Translate(p); err == nil && ours != p {
		err = fmt.Errorf("the only wildcard is a star, which at the end matches all the rest: write %q%s", ours, pattern.Widening(p))
	}
	if err != nil {
		return fmt.Errorf("pattern %.80q is %w: %w", p, ErrInvalid, err)
	}
	return nil
}

// CheckTopic returns the error that Publish has for an invalid topic. It matches [ErrInvalid].
func CheckTopic(topic string) error {
	err := checkText(topic)
	if err == nil && strings.ContainsAny(topic, "*>#+") && strings.Contains(pattern.Translate(topic), "*") {
		err = errors.New("wildcards are for subscribers; publish to one whole topic")
	}
	if err != nil {
		return fmt.Errorf("topic %.80q is %w: %w", topic, ErrInvalid, err)
	}
	return nil
}

func checkText(s string) error {
	switch {
	case s == "":
		return errors.New("it is empty")
	case s[0] == '$':
		return unicast.ErrReservedTopic
	case strings.TrimSpace(s) != s:
		return errors.New("remove the blanks around it")
	}
	return codec.ValidTopic(s)
}

// checkGroup accepts "@" and a name, and "" for no group.
func checkGroup(group string) error {
	if group == "" {
		return nil
	}
	if strings.Contains(group, "=") {
		return fmt.Errorf("group %.80q is %w: give a name, not a tag", group, ErrInvalid)
	}
	if err := codec.ValidGroup(group); err != nil {
		return fmt.Errorf("the group is %w: %w", ErrInvalid, err)
	}
	return nil
}
