package codec

import "github.com/parley-mesh/parley/internal/friend"

// headersState holds the contents of Headers, which only Parley's own packages may use directly.
type headersState struct {
	// Entries is the wire encoding of the names and values.
	Entries string

	// Rejected is the error of the last Headers.Set that failed. Such headers must not be sent.
	Rejected error
}

// Parse returns the headers for entries that came from a peer or a file. It does not use its receiver.
func (headersState) Parse(entries string) (h Headers, err error) {
	if err = checkEntries(entries); err == nil {
		h.state().Entries = entries
	}
	return h, err
}

type headersFriend = friend.Field[headersState]

func (h *Headers) state() *headersState { return friend.Own(&h.headersFriend) }
