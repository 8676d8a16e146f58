// Package rawcodec provides a pass-through gRPC codec, which keeps the cost of protobuf out of the measurements.
package rawcodec

import "google.golang.org/grpc/mem"

// Codec implements gRPC's encoding.CodecV2 for messages of type *[]byte.
type Codec struct{}

// Name returns the content subtype.
func (Codec) Name() string { return "raw" }

// Marshal returns the bytes of v without copying them.
func (Codec) Marshal(v any) (mem.BufferSlice, error) {
	return mem.BufferSlice{mem.SliceBuffer(*v.(*[]byte))}, nil
}

// Unmarshal stores a copy of data in v.
func (Codec) Unmarshal(data mem.BufferSlice, v any) error {
	*v.(*[]byte) = data.Materialize()
	return nil
}
