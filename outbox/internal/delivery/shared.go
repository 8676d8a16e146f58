package delivery

import (
	"encoding/binary"
	"errors"
	"strings"

	"github.com/parley-mesh/parley/codec"
)

// sharedMarker is not a version of any format in package wirefmt, so a request with it cannot be mistaken for one.
const sharedMarker = 0xd1

// SharedHeader precedes every request from the host of a shared outbox to a worker: a job, a result query or a
// cancellation.
//
//	marker:1 sender-length:2 sender origin-length:2 origin
type SharedHeader struct {
	Sender string // replaces the host's name in the worker's records; begins with '$'
	Origin string // set only for a job; see wiring.PutOptions.Origin
}

func (h SharedHeader) Append(dst []byte) []byte {
	return AppendText(AppendText(append(dst, sharedMarker), h.Sender), h.Origin)
}

var errSharedHeader = errors.New("the shared outbox header is malformed")

// CutSharedHeader splits a request into its header and the rest. The header is zero if the request has none.
func CutSharedHeader(request []byte) (SharedHeader, []byte, error) {
	if len(request) == 0 || request[0] != sharedMarker {
		return SharedHeader{}, request, nil
	}
	sender, rest, _ := CutText(request[1:])
	name, isReserved := strings.CutPrefix(sender, "$")
	if !isReserved || codec.ValidName(name) != nil {
		return SharedHeader{}, nil, errSharedHeader
	}
	origin, rest, ok := CutText(rest)
	if !ok || origin != "" && codec.ValidName(OriginName(origin)) != nil {
		return SharedHeader{}, nil, errSharedHeader
	}
	return SharedHeader{Sender: sender, Origin: origin}, rest, nil
}

func OriginName(origin string) string {
	name, _, _ := strings.Cut(origin, " ")
	return name
}

// AppendText appends text, which must be shorter than 64 KiB, after its length.
func AppendText(dst []byte, text string) []byte {
	return append(binary.BigEndian.AppendUint16(dst, uint16(len(text))), text...)
}

func CutText(b []byte) (text string, rest []byte, ok bool) {
	if len(b) < 2 {
		return "", nil, false
	}
	end := 2 + int(binary.BigEndian.Uint16(b))
	if len(b) < end {
		return "", nil, false
	}
	return string(b[2:end]), b[end:], true
}
