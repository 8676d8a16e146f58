// Package codec has the value codecs for message bodies, and Parley's wire formats.
//
// Most programs need only a [Codec] ([JSON], [Msgpack], [Raw]), the types [ID], [Kind] and
// [Endpoint], and the errors [LimitError] and [NameError]. This is the only package that
// imports go-msgpack.
//
// # Wire formats
//
// An [Envelope] carries a message from one node to another, and a [Reply] answers it.
//
//	env := codec.Envelope{
//		Kind: codec.KindSend, ID: codec.NewID(instance, seq),
//		From: "node1", To: "node2", Topic: "orders", Body: body,
//	}
//	frame, err := env.Append(nil)          // *LimitError, *NameError
//	…
//	got, err := codec.ParseEnvelope(frame, 1<<20)
//	if errors.Is(err, codec.ErrNotEnvelope) {
//		// another program sent plain SP
//	}
//
// [Version] documents the layouts byte for byte, except those at [Job], [Line], [RelayHop] and
// [AppendSealed]. On a connection they travel in SP framing: an 8-byte handshake, then an 8-byte
// big-endian length before each message.
//
// Parsers are strict. They reject unknown versions, unknown flags and trailing bytes with a typed
// error. They treat all input as untrusted and validate names, topics, addresses and texts, so
// callers may log and compare those.
//
// # Concurrency and memory
//
// Functions may be called concurrently on different values. Nothing needs closing.
//
// Appending an envelope or a reply allocates nothing if dst has the capacity that Size reports.
// Parsing allocates only the strings, and a [Parser] reuses those. Body aliases the input, so the
// input must not be reused while the body is in use.
//
// # For Parley's own packages
//
// These formats, with their types and functions, are exported for sibling packages:
//
//   - cluster: [Metadata], [Record], [ServiceQuery], [ServiceAnswer]
//   - unicast: [StreamFrame], [StreamAck], [RelayHop], [RelayResult]
//   - pubsub: [TopicCall], [TopicRun], [TopicInterest], [TopicPublishers], [TopicResults], each with its layout
//   - outbox: [OutboxBatch], [OutboxReply], [OutboxJob], [OutboxResult], [OutboxRun]
package codec
