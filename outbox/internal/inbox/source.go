package inbox

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"

	"github.com/parley-mesh/parley/internal/auth/access"
	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
	"github.com/parley-mesh/parley/internal/protocol/wiretext"
	"github.com/parley-mesh/parley/outbox/internal/delivery"
)

// A source describes where a request about a job comes from. For a local outbox, all fields are the same node.
type source struct {
	peer   string // the node that sent the request
	sender string // the name under which receipts and results are recorded
	origin string // the node that stored the job; see wiring.PutOptions.Origin
}

func (s source) isShared() bool { return s.sender != s.peer }

// cutSource returns the source of a request from peer, and the request without its shared outbox header.
//
// Only the host of a shared outbox is trusted to report the origins of its jobs, so a secured node accepts the header
// only from that outbox's servers.
func (b *Inbox) cutSource(ctx context.Context, peer string, request []byte) (source, []byte, error) {
	header, rest, err := delivery.CutSharedHeader(request)
	switch {
	case err != nil:
		b.count(&b.stats.Malformed, 1)
		return source{}, nil, &refusal{wirefmt.StatusMalformed, err}
	case header.Sender == "":
		return source{peer: peer, sender: peer, origin: peer}, rest, nil
	case b.node.Identity() != nil && !b.isServer(ctx, peer):
		err := fmt.Errorf(wiretext.ServerNotListed+"%s; restart it with the same --outbox-at as %[1]s (in Go, InboxConfig.OutboxAt)", peer)
		b.quiet.Warn("job rejected", slog.String("peer", peer), slog.Any("err", err))
		return source{}, nil, &refusal{wirefmt.StatusNoHandler, err} // the job waits, without using an attempt
	}
	return source{peer: peer, sender: header.Sender, origin: header.Origin}, rest, nil
}

// ServerCheck reports whether a node that is not in Config.OutboxServers is a server of the same outbox.
type ServerCheck func(ctx context.Context, node string) bool

func (b *Inbox) SetServerCheck(check ServerCheck) { b.serverCheck.Store(&check) }

func (b *Inbox) isServer(ctx context.Context, peer string) bool {
	if slices.Contains(b.cfg.OutboxServers, peer) {
		return true
	}
	check := b.serverCheck.Load()
	return check != nil && (*check)(ctx, peer)
}

// checkJobPolicy applies the policy to a job. For a shared job, both the outbox's host and the job's origin must be
// allowed, so that neither gains the rights of the other. Any error is a *refusal.
func (b *Inbox) checkJobPolicy(ctx context.Context, src source, it *wirefmt.OutboxItem) error {
	err := b.checkPolicy(ctx, src.peer, it)
	switch {
	case !src.isShared() && err == nil:
		return nil
	case !src.isShared():
		return &refusal{wirefmt.StatusForbidden, err}
	case err != nil:
		// With this status, the server lets the job wait without using an attempt.
		return &refusal{wirefmt.StatusNoHandler, fmt.Errorf("%w; %s%s", err, src.peer, wiretext.ServerForbidden)}
	case src.origin == "":
		return &refusal{wirefmt.StatusForbidden, errors.New("the job has no origin")}
	}
	origin := delivery.OriginName(src.origin)
	if err := b.checkPolicy(access.OnBehalfOf(ctx, src.origin), origin, it); err != nil {
		return &refusal{wirefmt.StatusForbidden, fmt.Errorf("%w; the job was stored by %s", err, origin)}
	}
	return nil
}
