package protocol

import "strings"

// LineageBytes is the length of the prefix of a group job's random ID that is kept when its dead letter is retried.
// The retried job is a new message, but a member can still recognize a handler that is running the old one.
const LineageBytes = 8

// JobLineage returns the part of a group job's message ID, "SENDER/HEX/NUMBER", that is the same after such a retry.
func JobLineage(messageID string) string {
	const randomDigits = 32
	end := strings.LastIndexByte(messageID, '/')
	if end < randomDigits {
		return messageID
	}
	return messageID[:end-randomDigits+2*LineageBytes]
}
