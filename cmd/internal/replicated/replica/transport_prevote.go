package replica

import (
	"errors"
	"io"

	"github.com/parley-mesh/parley/codec"
)

const (
	rpcPreVote      = 4 // the first byte of a pre-vote request, which hashicorp/raft sends since v1.7.0
	maxPreVoteBytes = 4 << 10
)

var errMalformedPreVote = errors.New("a pre-vote request is malformed")

// preVote is the part of a pre-vote request or response that Parley needs.
type preVote struct {
	Term    uint64
	Granted bool
}

// grantPreVote reads the rest of a pre-vote request, and writes a response that grants it.
//
// A 7218594 server starts an election only after a majority has granted its pre-vote. Raft v1.6.0 would close the
// connection, which counts as a refusal. If that server alone had the latest entries, no leader could be elected.
// Granting is safe, because a pre-vote changes no state, and Raft decides the vote that follows.
func grantPreVote(from io.Reader, to io.Writer) error {
	request, err := readPreVote(from)
	if err != nil {
		return err
	}
	response, err := codec.Msgpack{}.Marshal(preVote{Term: request.Term, Granted: true})
	if err != nil {
		return err
	}
	const noError = "\xa0" // a response starts with an error text, here an empty MessagePack string
	_, err = to.Write(append([]byte(noError), response...))
	return err
}

// readPreVote reads until it has a whole MessagePack value, because a request has no length prefix. The peer sends
// nothing more before the response.
func readPreVote(from io.Reader) (request preVote, err error) {
	buffer := make([]byte, maxPreVoteBytes)
	for size := 0; size < len(buffer); {
		n, err := from.Read(buffer[size:])
		if err != nil {
			return preVote{}, err
		}
		size += n
		if (codec.Msgpack{}).Unmarshal(buffer[:size], &request) == nil {
			return request, nil
		}
	}
	return preVote{}, errMalformedPreVote
}
