package charter

// maxField is the maximum length of a field in an encoded node certificate or invitation. Each field has a one-byte
// length prefix.

const maxField = 255

func appendFields[T ~string | ~[]byte](b []byte, fields ...T) []byte {
	for _, field := range fields {
		b = append(b, byte(len(field)))
		b = append(b, field...)
	}
	return b
}

// fieldReader decodes length-prefixed fields. If the input is truncated, it sets short and returns zeros.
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
