// Package codec provides the codecs that encode Go values as message bodies, and defines Parley's wire formats.
//
// Most programs need only these names:
//   - [Codec] encodes and decodes bodies. [JSON], [Msgpack] and [Raw] implement it.
//   - [Headers] carry metadata such as a trace context, and [WithHeaders] attaches them to outgoing messages.
//   - [ID] and [Kind] identify a message and its type.
//   - [Endpoint] is the address of a service.
//   - [ValidName] and [ValidTopic] validate node names and topics.
//   - [LimitError] and [NameError] report values that are too large or invalid.
//
// For example:
//
//	body, err := codec.Msgpack{}.Marshal(order)
//	…
//	err = codec.Msgpack{}.Unmarshal(body, &order)
//
// This is the only Parley package that imports go-msgpack.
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
// only strings, and a [Parser] caches those. Body aliases the input, so the input must not be reused while the body is
// in use.
//
// # Internal formats
//
// These formats, with their types and functions, are exported for use by Parley's other packages:
//
//   - cluster: [Metadata], [Record], [ServiceQuery], [ServiceAnswer]
//   - unicast: [StreamFrame], [StreamAck]
//   - pubsub: [TopicCall], [TopicRun], [TopicInterest], [TopicPublishers], [TopicResults], which document their own layouts
//   - outbox: [OutboxBatch], [OutboxReply], [OutboxJob], [OutboxResult], [OutboxRun]
package codec
