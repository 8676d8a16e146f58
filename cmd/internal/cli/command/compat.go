package command

import "strings"

// completionFlag is the last argument in requests from the completion scripts of older releases.
const completionFlag = "--generate-bash-completion"

func oldCompletionRequest(args []string) (before []string, current string, ok bool) {
	// Older scripts pass the word under the cursor only if it is a flag.
	before = args[1 : len(args)-1]
	if last := len(before) - 1; last >= 0 && strings.HasPrefix(before[last], "-") {
		before, current = before[:last], before[last]
	}
	return before, current, args[len(args)-1] == completionFlag
}
