package codec

import "github.com/parley-mesh/parley/internal/protocol/valid"

// ValidName checks that s is a valid node name: 1 to 63 bytes of a-z A-Z 0-9 . _ -, beginning with a letter or
// digit. It returns nil or a *NameError.
func ValidName(s string) error { return valid.Name(s) }

// ValidTopic checks that s is a valid topic: 0 to 255 bytes of UTF-8 without control characters. It returns
// nil or a *NameError. Topics that begin with '$' are valid, but reserved for Parley.
func ValidTopic(s string) error { return valid.Topic(s) }

// ValidTag checks that a tag is valid. The key must be 1 to 63 bytes of a-z A-Z 0-9 . _ - /, beginning with a letter or
// digit. The value must be 0 to 128 bytes of UTF-8, with only the printable characters of Unicode 15, which include the
// space. It returns nil or a *NameError.
func ValidTag(key, value string) error { return valid.Tag(key, value) }

// LimitError reports a size that exceeds its limit. Its fields are:
//
//	What  string  // "body", "topic", "metadata", ...
//	Unit  string  // the unit of Size and Limit; "" means bytes
//	Size  int
//	Limit int
type LimitError = valid.LimitError

// NameError reports an invalid name, topic, tag or endpoint. It wraps a *LimitError if the value is too long. Its
// fields are:
//
//	What    string  // such as "node name", "service name", "topic", "tag key", "tag value" or "endpoint"
//	Value   string  // as given; credentials in an endpoint are masked, and an invalid header name is omitted
//	Reason  string  // what is wrong with it
//	Allowed string  // a description of the valid values
type NameError = valid.NameError
