// Package wirefmt defines the formats that nodes exchange.
//
// An [Envelope] carries a message from one node to another, and a [Reply] answers it.
//
//	env := wirefmt.Envelope{
//		Kind: codec.KindSend, ID: wirefmt.NewID(instance, seq),
//		From: "node1", To: "node2", Topic: "orders", Body: body,
//	}
//	frame, err := env.Append(nil)          // *LimitError, *NameError
//	…
//	got, err := wirefmt.ParseEnvelope(frame, 1<<20)
//	if errors.Is(err, wirefmt.ErrNotEnvelope) {
//		// another program sent plain SP
//	}
//
// The documentation of [Version] specifies the formats byte for byte, except for those specified at [Job], [Line]
// and [AppendSealed]. On a connection, messages use SP framing: an 8-byte handshake, followed by an 8-byte
// big-endian length before each message.
//
// Parsers are strict, and reject unknown versions, unknown flags and trailing bytes with a typed error. They treat all
// input as untrusted and validate names, topics, addresses and texts, so callers can safely log and compare them.
//
// # Concurrency and memory
//
// Functions may be called concurrently on different values. No type needs to be closed.
//
// Appending an envelope or a reply does not allocate if dst has the spare capacity that Size reports. Parsing allocates
// only strings. Body aliases the input, so the input must not be reused while the body is
// in use.
//
// # Other formats
//
// These formats belong to one package each:
//
//   - cluster: [Metadata], [Record], [ServiceQuery], [ServiceAnswer]
//   - unicast: [StreamFrame], [StreamAck]
//   - pubsub: [TopicCall], [TopicRun], [TopicInterest], [TopicPublishers], [TopicResults], which document their own layouts
//   - outbox: [OutboxBatch], [OutboxReply], [OutboxJob], [OutboxResult], [OutboxRun]
package wirefmt
