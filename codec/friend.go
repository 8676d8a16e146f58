package codec

import "github.com/parley-mesh/parley/internal/friend"

// headersState holds the contents of Headers, which only Parley's own packages may use directly.
type headersState struct {
	// Entries is the wire encoding of the names and values.
	Entries string

	// Rejected is the error of the last Headers.Set that failed. Such headers must not be sent.
	Rejected error
}

// Check validates Entries that came from a peer or a file.
func (s *headersState) Check() error { return checkEntries(s.Entries) }

type headersFriend = friend.Field[headersState]

func (h *Headers) state() *headersState { return friend.Own(&h.headersFriend) }
