package wirefmt

import (
	"strings"
	"time"
)

// OutboxNote qualifies the verdict of an OutboxReply or the state of an OutboxResult.
//
// It is encoded as a prefix of the Text field.
type OutboxNote uint8

const (
	NoteNone       OutboxNote = iota
	NoteNever                 // for a failure: no further attempt can succeed
	NoteStopped               // for a lost attempt: a shutdown interrupted it, so the message is not at fault
	NoteNoListener            // for a deferred message: the receiver has no handler for the topic
)

var notePrefixes = [...]string{NoteNever: "[never] ", NoteStopped: "[stopped] ", NoteNoListener: "[unheard] "}

// A requested delay is encoded as a prefix, like a note: "[for 1m30s] ".
const delayPrefix, delaySuffix = "[for ", "] "

// notedText returns the wire form of text, prefixed with the note or the delay. Text that merely looks like such a
// prefix is escaped.
func notedText(note OutboxNote, delay time.Duration, text string) string {
	if note != NoteNone && int(note) < len(notePrefixes) {
		return wireText(notePrefixes[note] + text)
	}
	if delay > 0 {
		return wireText(delayPrefix + delay.String() + delaySuffix + text)
	}
	if _, _, rest := cutNote(text); rest != text {
		text = " " + text
	}
	return wireText(text)
}

func cutNote(text string) (OutboxNote, time.Duration, string) {
	for note := NoteNever; int(note) < len(notePrefixes); note++ {
		if rest, found := strings.CutPrefix(text, notePrefixes[note]); found {
			return note, 0, rest
		}
	}
	if rest, found := strings.CutPrefix(text, delayPrefix); found {
		written, rest, closed := strings.Cut(rest, delaySuffix)
		if delay, _ := time.ParseDuration(written); closed && delay > 0 && delay.String() == written {
			return NoteNone, delay, rest
		}
	}
	return NoteNone, 0, text
}
