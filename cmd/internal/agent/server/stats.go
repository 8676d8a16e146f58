package server

import (
	"sync/atomic"

	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/monitor/meter"
)

type counters struct {
	connectionsRefused, requests, hostRefused, originRefused, unauthorized      atomic.Uint64
	tooLarge, tooSlow, busy, streamsRefused, streamsCutOff, streamsLost, panics atomic.Uint64
	streams                                                                     atomic.Int64
}

func (g *HTTPServer) Usage() []meter.Limit {
	g.bodies.mu.Lock()
	bodies := g.limits.bodies - g.bodies.left
	g.bodies.mu.Unlock()
	return []meter.Limit{
		{Name: "http_connections", Used: int64(g.conns.count()), Max: int64(g.limits.conns)},
		{Name: "http_streams", Used: g.stats.streams.Load(), Max: int64(g.limits.streams)},
		{Name: "http_body_bytes", Unit: "bytes", Used: int64(bodies), Max: int64(g.limits.bodies)},
	}
}

func (g *HTTPServer) Stats() api.HTTPStats {
	c := &g.stats
	return api.HTTPStats{
		Connections: g.conns.count(), ConnectionsRefused: c.connectionsRefused.Load(), Requests: c.requests.Load(),
		HostRefused: c.hostRefused.Load(), OriginRefused: c.originRefused.Load(), Unauthorized: c.unauthorized.Load(),
		TooLarge: c.tooLarge.Load(), TooSlow: c.tooSlow.Load(), Busy: c.busy.Load(),
		Streams: int(c.streams.Load()), StreamsRefused: c.streamsRefused.Load(), StreamsCutOff: c.streamsCutOff.Load(),
		StreamsLost: c.streamsLost.Load(), Panics: c.panics.Load(),
	}
}
