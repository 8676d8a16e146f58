package protocol

import "strings"

// LineageBytes is how many leading bytes of a group job's random ID are kept when its dead letter is retried. The retry
// is a new message, and the shared prefix lets a member detect that it is still running the old one.
const LineageBytes = 8

// JobLineage returns the part of a group job's message ID, "SENDER/HEX/NUMBER", that is unchanged when its dead letter
// is retried.
func JobLineage(messageID string) string {
	const randomDigits = 32
	end := strings.LastIndexByte(messageID, '/')
	if end < randomDigits {
		return messageID
	}
	return messageID[:end-randomDigits+2*LineageBytes]
}
