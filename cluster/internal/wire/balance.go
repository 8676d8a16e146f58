package wire

import "time"

// A home uses these frames to balance the load that leaves put on the members. A leaf may ignore them.
const (
	// FrameRehome asks a leaf to connect to another member, and then to disconnect from the sender. The body is that
	// member's short name.
	FrameRehome = 56

	// FrameRedialWindow announces the period over which the sender's leaves should spread their redials, if they lose
	// the sender but still have another home. The body is that period in milliseconds (2 bytes). The period is 0 until
	// the first such frame.
	FrameRedialWindow = 57
)

func Rehome(member string) []byte { return appendShort(nil, member) }

func ParseRehome(b []byte) (member string, err error) {
	r := &reader{b: b}
	return result(r, r.name())
}

func RedialWindow(window time.Duration) []byte { return appendMillis(nil, window) }

func ParseRedialWindow(b []byte) (time.Duration, error) {
	r := &reader{b: b}
	return result(r, r.millis())
}
