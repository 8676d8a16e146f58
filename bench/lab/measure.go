package main

import (
	"cmp"
	"strings"
	"time"
)

// A result is what one cell has measured. Each table reads the fields that its rows fill.
type result struct {
	mbit      float64 // of payload, counted at the receiver
	perSecond float64 // messages, or bytes of an idle node
	took      time.Duration
	overhead  float64 // bytes that near has sent, for each byte of payload
	failed    bool    // a live node was listed as failed
	lost      int     // sends that failed
	firstLoss error
	err       error
}

// A measurement fills a result. Its error is the bed's.
type measurement func(b *bed) result

// times returns how long a load runs before it is measured, and how long it is measured.
func (b *bed) times() (warmUp, span time.Duration) {
	warmUp = 1500*time.Millisecond + 15*b.link.rtt // slow start takes about ten round trips
	span = 3 * time.Second
	if b.link.loss > 0 || b.link.mbit < 100 {
		span = 5 * time.Second
	}
	return cmp.Or(*warmUpFlag, warmUp), cmp.Or(*spanFlag, span)
}

// endsFor starts the sender and the receiver of a load.
func (b *bed) endsFor(load string) (sender, receiver remote) {
	switch {
	case load == "tcp":
		receiver = b.station(far)
		receiver.do("ServeTCP", none)
		sender = b.station(near)
	case strings.HasPrefix(load, "nats-"):
		b.station(far).do("ServeNATS", none)
		receiver = b.station(far)
		receiver.do("DialNATS", far)
		sender = b.station(near)
		sender.do("DialNATS", near)
	default:
		receiver = b.node(far)
		sender = b.node(near)
		sender.do("Request", 1)
	}
	return sender, receiver
}

// rate measures how much of a load arrives.
func rate(load string) measurement {
	return func(b *bed) result {
		sender, receiver := b.endsFor(load)
		return b.measureRate(load, sender, receiver)
	}
}

// relayedRate measures a stream between two nodes that reach each other only through a third.
func relayedRate(b *bed) result {
	receiver := b.node(far)
	b.node(third)
	sender := b.node(near)
	b.indirect.Store(true)
	sender.do("Request", 1)
	return b.measureRate("stream", sender, receiver)
}

func (b *bed) measureRate(load string, sender, receiver remote) result {
	warmUp, span := b.times()
	sender.do("StartLoad", load)
	b.until("wait for the first message", func() bool {
		sender.do("CheckLoad", none)
		return receiver.count().Messages > 0
	})
	b.sleep("warm up", warmUp)
	first := receiver.count()
	b.sleep("measure", span)
	last := receiver.count()
	sender.do("CheckLoad", none)

	seconds := last.Time.Sub(first.Time).Seconds()
	return result{
		mbit:      float64(last.Bytes-first.Bytes) * 8 / 1e6 / seconds,
		perSecond: float64(last.Messages-first.Messages) / seconds,
	}
}

// A transfer prepares to move size bytes to far. The function that it returns moves them.
type transfer func(b *bed, size int) (move func() time.Duration)

func fileByTCP(b *bed, size int) func() time.Duration {
	b.writeFile(size)
	sender, _ := b.endsFor("tcp")
	return func() time.Duration { return sender.do("SendFile", none) }
}

func fileByCp(b *bed, size int) func() time.Duration {
	b.writeFile(size)
	b.agent(far)
	b.agent(third)
	b.agent(near)
	return func() time.Duration { return b.parley(near, "cp", "--agent", "near", fileName, "far:") }
}

func oneMessage(b *bed, size int) func() time.Duration {
	sender, _ := b.endsFor("request")
	b.node(third)
	return func() time.Duration { return sender.do("Request", size) }
}

func backlog(b *bed, size int) func() time.Duration {
	sender, receiver := b.endsFor("outbox")
	b.node(third)
	return func() time.Duration {
		began := time.Now()
		sender.do("PutBacklog", size)
		b.until("deliver the backlog", func() bool { return receiver.count().Bytes >= int64(size) })
		return time.Since(began)
	}
}

// large measures a transfer that would fill the link for five seconds, of at most 256 MiB.
func large(t transfer) measurement {
	return func(b *bed) result { return b.measureTransfer(t, min(b.link.bytesIn(5*time.Second), 256<<20)) }
}

// mebibyte measures a transfer of 1 MiB.
func mebibyte(t transfer) measurement {
	return func(b *bed) result { return b.measureTransfer(t, hugeBody) }
}

func (b *bed) measureTransfer(t transfer, size int) result {
	move := t(b, size)
	before := b.hosts[near].link.up.offered.Load()
	took := move()
	return result{
		took:     took,
		mbit:     float64(size) * 8 / 1e6 / took.Seconds(),
		overhead: float64(b.hosts[near].link.up.offered.Load()-before) / float64(size),
	}
}

// beside measures a small request while a load goes to the same node.
func beside(load string) measurement {
	return func(b *bed) result {
		sender, receiver := b.endsFor("request")
		receiver.do("ServeTCP", none)
		warmUp, span := b.times()
		sender.do("StartLoad", load)
		b.sleep("warm up", warmUp)
		took := sender.do("Probe", span)
		sender.do("CheckLoad", none)
		return result{took: took}
	}
}

func firstRequest(b *bed) result {
	b.node(far)
	sender := b.node(near)
	b.sleep("let the join settle", time.Second+4*b.link.rtt)
	return result{took: sender.do("Request", 1)}
}

func sendWithJoin(b *bed) result {
	b.agent(far)
	took := b.parley(near, "send", "--join", gossipAddress(far), "--identity", visitor, "--profile", string(b.profile()),
		"--timeout", "1m", "far", "hello")
	return result{took: took}
}
