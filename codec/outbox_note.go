package codec

import "strings"

// OutboxNote qualifies the verdict of an OutboxReply or the state of an OutboxResult.
//
// It travels as a prefix of their text, so that a sender which predates it still reads the answer.
type OutboxNote uint8

const (
	NoteNone       OutboxNote = iota
	NoteNever                 // of a failure: no further attempt can succeed
	NoteStopped               // of a lost attempt: a shutdown cut it off, so it says nothing about the message
	NoteNoListener            // of a deferred message: the receiver has no handler for its topic
)

var notePrefixes = [...]string{NoteNever: "[never] ", NoteStopped: "[stopped] ", NoteNoListener: "[unheard] "}

// notedText returns the text on the wire. A handler's own text cannot pass for a note.
func notedText(note OutboxNote, text string) string {
	if note != NoteNone && int(note) < len(notePrefixes) {
		return wireText(notePrefixes[note] + text)
	}
	if lookalike, _ := cutNote(text); lookalike != NoteNone {
		text = " " + text
	}
	return wireText(text)
}

func cutNote(text string) (OutboxNote, string) {
	for note := NoteNever; int(note) < len(notePrefixes); note++ {
		if rest, found := strings.CutPrefix(text, notePrefixes[note]); found {
			return note, rest
		}
	}
	return NoteNone, text
}
