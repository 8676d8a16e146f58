package charter

// Passes and invitations must be short. They consist of fields of up to 255 bytes, each after a byte with its length.

const maxField = 255

func appendFields[T ~string | ~[]byte](b []byte, fields ...T) []byte {
	for _, field := range fields {
		b = append(b, byte(len(field)))
		b = append(b, field...)
	}
	return b
}

// fieldReader returns zeros once it has run short.
type fieldReader struct {
	rest  []byte
	short bool
}

func (r *fieldReader) fixed(size int) []byte {
	if len(r.rest) < size {
		r.rest, r.short = nil, true
		return make([]byte, size)
	}
	field := r.rest[:size:size]
	r.rest = r.rest[size:]
	return field
}

func (r *fieldReader) field() []byte { return r.fixed(int(r.fixed(1)[0])) }

func (r *fieldReader) remainingFields() (fields []string) {
	for len(r.rest) > 0 {
		fields = append(fields, string(r.field()))
	}
	return fields
}
