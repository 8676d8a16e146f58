package protocol

import "encoding/binary"

// When the command that handles a request fails, the reply has the status "handler error", and its body has the
// command's exit code and standard output:
//
//	version (1 byte) | exit code (4 bytes, big-endian, not 0) | output
const (
	exitVersion = 1
	exitHeader  = 5
)

// EncodeExit returns the body of the reply to a request whose command has failed. If the body would exceed limit
// bytes, it replaces the beginning of the output with "…". It returns nil if not even that fits.
func EncodeExit(code int, output []byte, limit int) []byte {
	var mark string
	if exitHeader+len(output) > limit {
		mark = "…"
		kept := limit - exitHeader - len(mark)
		if kept < 0 {
			return nil
		}
		output = output[len(output)-kept:]
	}
	body := append(make([]byte, 0, exitHeader+len(mark)+len(output)), exitVersion)
	body = binary.BigEndian.AppendUint32(body, uint32(code))
	return append(append(body, mark...), output...)
}

// ParseExit is the inverse of [EncodeExit]. The output aliases body. For any other body, the code is 0.
func ParseExit(body []byte) (code int, output []byte) {
	if len(body) < exitHeader || body[0] != exitVersion {
		return 0, nil
	}
	code = int(binary.BigEndian.Uint32(body[1:]))
	if code == 0 {
		return 0, nil
	}
	return code, body[exitHeader:]
}
