package lww

// Split cuts the result of a Diff into slices of about size bytes. Each can be merged alone, behind the head.
// The entries of one owner stay together, since they show what it has deleted.
func Split(diff []byte, size int) (head []byte, slices [][]byte) {
	headSize, skip := 1, skipEntry
	switch diff[0] {
	case formatAgedCopy:
		headSize = 1 + 8
	case formatOwnedParts:
		headSize, skip = 2+int(diff[1]), skipPart
	}
	for list := diff[headSize:]; len(list) > 0; {
		rest := list
		for len(rest) > 0 && len(list)-len(rest) < size {
			rest = skip(rest)
		}
		slices = append(slices, list[:len(list)-len(rest)])
		list = rest
	}
	return diff[:headSize], slices
}

func skipEntry(b []byte) []byte {
	_, rest, _ := cutEntry(b)
	return rest
}

func skipPart(b []byte) []byte {
	_, rest, _ := cutPart(b, nil)
	return rest
}
