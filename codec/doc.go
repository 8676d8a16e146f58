// Package codec provides the codecs that encode Go values as message bodies, and the values that accompany a message.
//
//   - [Codec] encodes and decodes bodies. [JSON], [Msgpack] and [Raw] implement it, and so does
//     [github.com/parley-mesh/parley/codec/protobuf.Codec]. Select one with parley.Config.Codec.
//   - [Headers] carry metadata such as a trace context, and [WithHeaders] attaches them to outgoing messages.
//   - [ID] and [Kind] identify a message and its type.
//   - [Endpoint] is the address of a service.
//   - [ValidName], [ValidTopic], [ValidTag] and [ValidEndpoint] check a value before it is used.
//   - [LimitError] and [NameError] report values that are too large or invalid.
//
// For example:
//
//	body, err := codec.Msgpack{}.Marshal(order)
//	…
//	err = codec.Msgpack{}.Unmarshal(body, &order)
//
// This is the only Parley package that imports go-msgpack.
package codec
