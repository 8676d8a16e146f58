package once

// marks holds two bits for each number of a window, as a ring of words. It allocates a page of words when a number in
// that page first arrives, so a sender of few messages costs little.
type marks [(windowWords + pageWords - 1) / pageWords]*[pageWords]markWord

const pageWords = 16

// markWord covers 64 numbers. Number n has bit n%64.
type markWord struct {
	seen uint64
	ok   uint64 // handled without error or reply
}

// wordOf returns the word with the bits of seq.
func (m *marks) wordOf(seq uint64) *markWord {
	position := seq / 64 % windowWords
	page := &m[position/pageWords]
	if *page == nil {
		*page = new([pageWords]markWord)
	}
	return &(*page)[position%pageWords]
}

// reset clears the word for the numbers from 64*word on.
func (m *marks) reset(word uint64) {
	position := word % windowWords
	if page := m[position/pageWords]; page != nil {
		page[position%pageWords] = markWord{}
	}
}
